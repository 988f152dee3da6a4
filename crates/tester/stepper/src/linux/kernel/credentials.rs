//! The users, groups and capabilities of a thread. In a container they exist only here, so the real user
//! does not affect a run. The rules follow the kernel's `kernel/sys.c` and `security/commoncap.c`.
//!
//! **Invariant.** Every effective capability is permitted, and every ambient one is also inheritable.

use std::rc::Rc;

use crate::capabilities::{ALL, KILL, LAST, OF_FILES, SETGID, SETPCAP, SETUID, SYS_PTRACE};
use crate::errno::Errno;
use crate::files::inode::{Attributes, Caller, SETS_GROUP};
use crate::host::tracee::Tracee;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Credentials {
    pub(crate) user: IdSet,
    pub(crate) group: IdSet,
    /// In ascending order.
    pub(crate) other_groups: Rc<[u32]>,
    pub(crate) effective: u64,
    pub(crate) permitted: u64,
    pub(crate) inheritable: u64,
    ambient: u64,
    bounding: u64,
    secure_bits: u64,
    pub(crate) has_no_new_privileges: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct IdSet {
    pub(crate) real: u32,
    pub(crate) effective: u32,
    pub(crate) saved: u32,
    pub(crate) for_files: u32,
}

/// The arguments of `setuid`, `setreuid`, `setresuid` and `setfsuid`, or of the same calls for groups.
#[derive(Clone, Copy)]
pub(crate) enum IdChange {
    One(Option<u32>),
    Two([Option<u32>; 2]),
    Three([Option<u32>; 3]),
    ForFiles(Option<u32>),
}

impl Credentials {
    /// Those with which a container's runtime executes a program.
    pub(crate) fn new(user: u32, group: u32, other_groups: Rc<[u32]>, bounding: u64) -> Self {
        let permitted = if user == 0 { bounding } else { 0 };
        let (user, group) = (IdSet::all(user), IdSet::all(group));
        Self { user, group, other_groups, effective: permitted, permitted, bounding, ..Self::default() }
    }

    /// The ids and the effective capabilities that the kernel has for a process.
    pub(super) fn of_kernel(process: Tracee) -> Self {
        let status = process.status();
        let [user, group] = ["Uid:", "Gid:"].map(|name| {
            let [real, effective, saved, for_files] =
                status.numbers(name).try_into().unwrap_or([u32::MAX; 4]);
            IdSet { real, effective, saved, for_files }
        });
        let effective = status.capabilities();
        Self { user, group, effective, permitted: effective, ..Self::default() }
    }

    pub(crate) fn may(&self, capability: u64) -> bool {
        self.effective & capability != 0
    }

    pub(crate) fn apply_to(&self, caller: &mut Caller) {
        (caller.user, caller.group) = (self.user.for_files, self.group.for_files);
        caller.other_groups = Rc::clone(&self.other_groups);
        caller.capabilities = self.effective;
    }

    /// `access` answers for the real ids.
    pub(crate) fn apply_real_ids_to(&self, caller: &mut Caller) {
        (caller.user, caller.group) = (self.user.real, self.group.real);
        if self.secure_bits & NO_SETUID_FIXUP == 0 {
            caller.capabilities = if self.user.real == 0 { self.permitted } else { 0 };
        }
    }

    pub(crate) fn may_signal(&self, target: &Self) -> bool {
        let owns = |user| user == target.user.real || user == target.user.saved;
        owns(self.user.real) || owns(self.user.effective) || self.may(KILL)
    }

    /// The check of `ptrace(2)` for the files in /proc.
    pub(crate) fn may_inspect(&self, target: &Self, is_dumpable: bool) -> bool {
        let is_same = target.user.three() == [self.user.for_files; 3]
            && target.group.three() == [self.group.for_files; 3];
        is_same && is_dumpable && target.permitted & !self.effective == 0 || self.may(SYS_PTRACE)
    }

    pub(crate) fn change_user(&mut self, change: IdChange) -> Result<(), Errno> {
        let (old, new) = (self.user, self.user.changed(change, self.may(SETUID))?);
        self.user = new;
        if self.secure_bits & NO_SETUID_FIXUP != 0 {
            return Ok(());
        }
        if old.three().contains(&0) && !new.three().contains(&0) {
            self.ambient = 0;
            if self.secure_bits & KEEP_CAPS == 0 {
                (self.permitted, self.effective) = (0, 0);
            }
        }
        let (before, after, affected) = match change {
            IdChange::ForFiles(_) => (old.for_files, new.for_files, OF_FILES),
            _ => (old.effective, new.effective, ALL),
        };
        match (before, after) {
            (0, 1..) => self.effective &= !affected,
            (1.., 0) => self.effective |= self.permitted & affected,
            _ => {}
        }
        Ok(())
    }

    pub(crate) fn change_group(&mut self, change: IdChange) -> Result<(), Errno> {
        self.group = self.group.changed(change, self.may(SETGID))?;
        Ok(())
    }

    /// `capset`.
    pub(crate) fn set_capabilities(&mut self, sets: [u64; 3]) -> Result<(), Errno> {
        let [effective, permitted, inheritable] = sets.map(|set| set & ALL);
        let addable = self.bounding & if self.may(SETPCAP) { ALL } else { self.permitted };
        permit(inheritable & !(self.inheritable | addable) == 0)?;
        permit(permitted & !self.permitted == 0 && effective & !permitted == 0)?;
        (self.effective, self.permitted, self.inheritable) = (effective, permitted, inheritable);
        self.ambient &= permitted & inheritable;
        Ok(())
    }

    /// `prctl` with one of the [`OPTIONS`].
    pub(crate) fn control(&mut self, option: i32, arguments: [u64; 4]) -> Result<u64, Errno> {
        match (option, arguments) {
            (libc::PR_GET_KEEPCAPS, _) => return Ok((self.secure_bits & KEEP_CAPS != 0).into()),
            (libc::PR_GET_SECUREBITS, _) => return Ok(self.secure_bits),
            (libc::PR_GET_NO_NEW_PRIVS, [0, 0, 0, 0]) => return Ok(self.has_no_new_privileges.into()),
            (libc::PR_CAPBSET_READ, [number @ ..=LAST, ..]) => return Ok(self.bounding >> number & 1),
            (libc::PR_CAP_AMBIENT, [IS_SET, number @ ..=LAST, 0, 0]) => return Ok(self.ambient >> number & 1),
            (libc::PR_SET_KEEPCAPS, [keeps @ (0 | 1), ..]) => {
                permit(self.secure_bits & KEEP_CAPS << 1 == 0)?;
                self.secure_bits = self.secure_bits & !KEEP_CAPS | (keeps * KEEP_CAPS);
            }
            (libc::PR_SET_SECUREBITS, [bits, ..]) => {
                let locks = self.secure_bits & LOCKS;
                permit(
                    self.may(SETPCAP)
                        && bits <= 0xff
                        && (bits ^ self.secure_bits) & (locks | locks >> 1) == 0,
                )?;
                self.secure_bits = bits;
            }
            (libc::PR_SET_NO_NEW_PRIVS, [1, 0, 0, 0]) => self.has_no_new_privileges = true,
            (libc::PR_CAPBSET_DROP, _) if !self.may(SETPCAP) => return Err(Errno::PERM),
            (libc::PR_CAPBSET_DROP, [number @ ..=LAST, ..]) => self.bounding &= !(1 << number),
            (libc::PR_CAP_AMBIENT, [RAISE, number @ ..=LAST, 0, 0]) => {
                permit(
                    self.permitted & self.inheritable & 1 << number != 0
                        && self.secure_bits & NO_AMBIENT_RAISE == 0,
                )?;
                self.ambient |= 1 << number;
            }
            (libc::PR_CAP_AMBIENT, [LOWER, number @ ..=LAST, 0, 0]) => self.ambient &= !(1 << number),
            (libc::PR_CAP_AMBIENT, [CLEAR_ALL, 0, 0, 0]) => self.ambient = 0,
            _ => return Err(Errno::INVAL),
        }
        Ok(0)
    }

    /// Those after an `execve` of a file with these attributes, and whether its loader must distrust the
    /// environment.
    pub(crate) fn executed(&self, file: Option<&Attributes>) -> (Self, bool) {
        let with = |bits| file.filter(|it| it.mode & bits == bits && !self.has_no_new_privileges);
        let mut user = with(libc::S_ISUID).map_or(self.user.effective, |it| it.user);
        let mut group = with(SETS_GROUP).map_or(self.group.effective, |it| it.group);
        let is_root = |user| user == 0 && self.secure_bits & NO_ROOT == 0;
        let is_effective = is_root(user);
        let mut permitted =
            if is_effective || is_root(self.user.real) { self.bounding | self.inheritable } else { 0 };
        let has_new_ids = user != self.user.effective
            || group != self.group.for_files && !self.other_groups.contains(&group);
        if self.has_no_new_privileges && (has_new_ids || permitted & !self.permitted != 0) {
            (user, group) = (self.user.real, self.group.real);
            permitted &= self.permitted;
        }
        let ambient = if has_new_ids { 0 } else { self.ambient };
        let is_secure = has_new_ids
            || (user, group) != (self.user.real, self.group.real)
            || is_effective && self.user.real != 0;
        let new = Self {
            user: IdSet { real: self.user.real, ..IdSet::all(user) },
            group: IdSet { real: self.group.real, ..IdSet::all(group) },
            effective: ambient | if is_effective { permitted } else { 0 },
            permitted: ambient | permitted,
            ambient,
            secure_bits: self.secure_bits & !KEEP_CAPS,
            ..self.clone()
        };
        (new, is_secure)
    }

    /// Whether the change from `old` makes the process undumpable.
    pub(super) fn is_other_identity_than(&self, old: &Self) -> bool {
        let ids = |it: &Self| [it.user.effective, it.user.for_files, it.group.effective, it.group.for_files];
        ids(self) != ids(old) || self.permitted & !old.permitted != 0
    }

    /// The value of a line in `/proc/<id>/status`, if it is about credentials.
    pub(crate) fn describe(&self, name: &str) -> Option<String> {
        let ids = |it: IdSet| format!("{}\t{}\t{}\t{}", it.real, it.effective, it.saved, it.for_files);
        let set = match name {
            "Uid" => return Some(ids(self.user)),
            "Gid" => return Some(ids(self.group)),
            "Groups" => {
                return Some(
                    self.other_groups.iter().map(u32::to_string).collect::<Vec<_>>().join(" ") + " ",
                );
            }
            "NoNewPrivs" => return Some(u8::from(self.has_no_new_privileges).to_string()),
            "CapInh" => self.inheritable,
            "CapPrm" => self.permitted,
            "CapEff" => self.effective,
            "CapBnd" => self.bounding,
            "CapAmb" => self.ambient,
            _ => return None,
        };
        Some(format!("{set:016x}"))
    }
}

impl IdSet {
    /// The real, the effective and the saved id.
    pub(crate) fn three(self) -> [u32; 3] {
        [self.real, self.effective, self.saved]
    }

    fn all(id: u32) -> Self {
        Self { real: id, effective: id, saved: id, for_files: id }
    }

    fn changed(self, change: IdChange, is_privileged: bool) -> Result<Self, Errno> {
        let check = |id: Option<u32>, allowed: &[u32]| {
            permit(is_privileged || id.is_none_or(|it| allowed.contains(&it)))
        };
        let [real, effective, saved] = match change {
            IdChange::One(None) => return Err(Errno::INVAL),
            IdChange::One(id) if is_privileged => [id; 3],
            IdChange::One(id) => check(id, &[self.real, self.saved]).map(|()| [None, id, None])?,
            IdChange::Two([real, effective]) => {
                check(real, &[self.real, self.effective])?;
                check(effective, &self.three())?;
                let saves = real.is_some() || effective.is_some_and(|id| id != self.real);
                [real, effective, saves.then_some(effective.unwrap_or(self.effective))]
            }
            // A call that changes nothing keeps even the id for files.
            IdChange::Three([real, None, saved])
                if real.is_none_or(|id| id == self.real) && saved.is_none_or(|id| id == self.saved) =>
            {
                return Ok(self);
            }
            IdChange::Three(ids) => ids.iter().try_for_each(|&id| check(id, &self.three())).map(|()| ids)?,
            // This call reports no error.
            IdChange::ForFiles(id) => {
                let for_files = id.filter(|_| check(id, &self.three()).is_ok()).unwrap_or(self.for_files);
                return Ok(Self { for_files, ..self });
            }
        };
        Ok(Self {
            real: real.unwrap_or(self.real),
            saved: saved.unwrap_or(self.saved),
            ..Self::all(effective.unwrap_or(self.effective))
        })
    }
}

fn permit(is_allowed: bool) -> Result<(), Errno> {
    if is_allowed { Ok(()) } else { Err(Errno::PERM) }
}

/// The options of `prctl` that concern credentials.
pub(crate) const OPTIONS: [i32; 9] = [
    libc::PR_GET_KEEPCAPS,
    libc::PR_SET_KEEPCAPS,
    libc::PR_GET_SECUREBITS,
    libc::PR_SET_SECUREBITS,
    libc::PR_GET_NO_NEW_PRIVS,
    libc::PR_SET_NO_NEW_PRIVS,
    libc::PR_CAPBSET_READ,
    libc::PR_CAPBSET_DROP,
    libc::PR_CAP_AMBIENT,
];

// The secure bits. Each is locked by the next one.
const NO_ROOT: u64 = 1;
const NO_SETUID_FIXUP: u64 = 1 << 2;
const KEEP_CAPS: u64 = 1 << 4;
const NO_AMBIENT_RAISE: u64 = 1 << 6;
const LOCKS: u64 = 0xaa;

// The commands of `PR_CAP_AMBIENT`.
const IS_SET: u64 = 1;
const RAISE: u64 = 2;
const LOWER: u64 = 3;
const CLEAR_ALL: u64 = 4;
