//! A host's pseudoterminals. The kernel's would not do: it moves their data in a background thread, numbers
//! them for the whole machine, and knows nothing of the host's sessions.
//!
//! **Invariants.** A terminal exists while one of its ends is open. A session controls at most one.

pub(crate) mod discipline;

use std::cell::{RefCell, RefMut};
use std::rc::Rc;

use libc::{POLLERR, POLLHUP, POLLIN, POLLOUT, POLLRDNORM, POLLWRNORM};
use ovid_sorted::SortedMap;

use self::discipline::Discipline;
use crate::host::tracee::Errno;

/// By their numbers in /dev/pts. A clone refers to the same terminals.
#[derive(Clone, Default)]
pub(crate) struct Terminals(Rc<RefCell<SortedMap<u32, Terminal>>>);

#[derive(Clone, Default)]
pub(crate) struct Terminal {
    pub(crate) discipline: Discipline,
    /// A `struct winsize`.
    pub(crate) size: u64,
    pub(crate) is_unlocked: bool,
    pub(crate) control: Option<Control>,
    is_hung_up: bool,
    /// How often the slave is open, once it has been.
    slaves: Option<usize>,
    /// Counts the changes that are an edge to epoll.
    pub(crate) changes: u64,
}

/// The session whose controlling terminal this is, and its foreground group.
#[derive(Clone, Copy)]
pub(crate) struct Control {
    pub(crate) session: i32,
    pub(crate) foreground: i32,
}

/// An open file for the master or the slave. Dropping it closes the file.
pub(crate) struct End {
    terminals: Terminals,
    pub(crate) number: u32,
    pub(crate) is_master: bool,
    /// `O_RDONLY`, `O_WRONLY` or `O_RDWR`.
    pub(crate) access: i32,
}

impl Terminals {
    /// The copy is complete once each end has been copied into it.
    pub(crate) fn duplicate(&self) -> Self {
        Self(Rc::new(RefCell::clone(&self.0)))
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.borrow().is_empty()
    }

    /// The names in /dev/pts.
    pub(crate) fn numbers(&self) -> Vec<u32> {
        self.0.borrow().iter().filter(|(_, it)| !it.is_hung_up).map(|(&number, _)| number).collect()
    }

    pub(crate) fn open_master(&self, access: i32) -> Result<End, Errno> {
        let mut all = self.0.borrow_mut();
        let number = (0..TERMINALS_MAX).find(|it| !all.contains_key(it)).ok_or(Errno(libc::ENOSPC))?;
        all.insert(number, Terminal::default());
        Ok(End { terminals: self.clone(), number, is_master: true, access })
    }

    pub(crate) fn open_slave(&self, number: u32, access: i32) -> Result<End, Errno> {
        let mut all = self.0.borrow_mut();
        let terminal = all.get_mut(&number).filter(|it| !it.is_hung_up).ok_or(Errno::NOENT)?;
        if !terminal.is_unlocked {
            return Err(Errno(libc::EIO));
        }
        *terminal.slaves.get_or_insert(0) += 1;
        Ok(End { terminals: self.clone(), number, is_master: false, access })
    }

    /// The number of a session's controlling terminal, and its foreground group.
    pub(crate) fn of_session(&self, session: i32) -> Option<(u32, i32)> {
        self.0.borrow().iter().find_map(|(&number, terminal)| {
            terminal.control.filter(|it| it.session == session).map(|it| (number, it.foreground))
        })
    }

    /// Detaches the sessions whose leader has died or whose master is closed, and frees unused terminals.
    /// Returns those sessions.
    pub(crate) fn take_hangups(&self, is_alive: impl Fn(i32) -> bool) -> Vec<Control> {
        let mut hangups = Vec::new();
        self.0.borrow_mut().retain(|_, terminal| {
            hangups.extend(terminal.control.take_if(|it| terminal.is_hung_up || !is_alive(it.session)));
            !terminal.is_hung_up || terminal.slaves > Some(0)
        });
        hangups
    }
}

impl End {
    /// `terminals` already counts the copy.
    pub(crate) fn duplicate(&self, terminals: &Terminals) -> Self {
        Self { terminals: terminals.clone(), ..*self }
    }

    pub(crate) fn terminal(&self) -> RefMut<'_, Terminal> {
        RefMut::map(self.terminals.0.borrow_mut(), |all| all.get_mut(&self.number).expect("an end is open"))
    }

    pub(crate) fn is_hung_up(&self) -> bool {
        self.terminal().is_hung_up
    }

    pub(crate) fn unread_bytes(&self) -> usize {
        let discipline = &self.terminal().discipline;
        if self.is_master { discipline.output.len() } else { discipline.unread_bytes() }
    }

    pub(crate) fn room_bytes(&self) -> usize {
        let discipline = &self.terminal().discipline;
        if self.is_master { discipline.input_room() } else { discipline.output_room() }
    }

    /// Those of `poll`, and [`HAS_INPUT`].
    pub(crate) fn events(&self) -> i16 {
        let has_room = self.room_bytes() > 0;
        let Terminal { discipline, is_hung_up, slaves, .. } = &*self.terminal();
        let has_input = if self.is_master { !discipline.output.is_empty() } else { discipline.has_input() };
        let has_enough =
            self.is_master || discipline.unread_bytes() >= discipline.settings().read_bytes_min();
        let conditions = [
            (has_input, HAS_INPUT),
            (*is_hung_up || has_input && has_enough, POLLIN | POLLRDNORM),
            (*is_hung_up || has_room, POLLOUT | POLLWRNORM),
            (*is_hung_up || *slaves == Some(0), POLLHUP),
            (*is_hung_up, POLLERR),
        ];
        conditions.into_iter().filter(|(holds, _)| *holds).fold(0, |all, (_, events)| all | events)
    }

    pub(crate) fn read(&self, capacity: usize) -> Vec<u8> {
        let count = self.unread_bytes().min(capacity);
        let Terminal { discipline, changes, .. } = &mut *self.terminal();
        *changes += 1;
        if self.is_master { discipline.output.drain(..count).collect() } else { discipline.read(count) }
    }

    /// Returns the signals for the foreground group.
    pub(crate) fn write(&self, bytes: &[u8]) -> Vec<i32> {
        let Terminal { discipline, changes, .. } = &mut *self.terminal();
        *changes += 1;
        if self.is_master {
            return bytes.iter().filter_map(|&byte| discipline.receive(byte)).collect();
        }
        discipline.print(bytes);
        Vec::new()
    }
}

impl Drop for End {
    fn drop(&mut self) {
        let mut terminal = self.terminal();
        terminal.changes += 1;
        if self.is_master {
            terminal.is_hung_up = true;
        } else {
            *terminal.slaves.as_mut().expect("a slave is counted") -= 1;
        }
    }
}

/// There is input, but perhaps less than `VMIN`. Linux does not use this bit, `POLLMSG`.
pub(crate) const HAS_INPUT: i16 = 0x400;
pub(crate) const SLAVE_MAJOR: u32 = 136;
const TERMINALS_MAX: u32 = 1024;
