//! Serves GDB's remote protocol for one host.
//!
//! The [`tap`] halts a step at breakpoints and other [`traps`], in a way that the rest of the stepper does
//! not notice, and gives each halt a [`position`]. The [`driver`] runs the program from halt to halt, and the
//! [`session`] decides which halts GDB hears of. GDB then talks over the [`link`] to the [`stub`], which
//! shows it a [`scene`] of the [`debuggee`]: all processes of the host that run one executable. The step does
//! not return meanwhile, so virtual time stands still.
//!
//! The [`history`] has snapshots of this host alone, and its inputs since, including the [`answers`] of the
//! network. [`reverse`] execution replays them in a copy, while the host itself waits in the present. The
//! code that drives the run therefore never has to go back.
//!
//! **Invariant.** GDB cannot change a run. Its writes stay in the scene, the [`functions`] that it calls run
//! in a copy, and a replay's [`file_uses`] are screened.

mod answers;
mod debuggee;
mod driver;
mod field;
mod file_uses;
mod functions;
mod history;
mod link;
#[cfg_attr(target_arch = "x86_64", path = "gdb/x86_64.rs")]
#[cfg_attr(target_arch = "aarch64", path = "gdb/aarch64.rs")]
mod machine;
mod position;
mod reverse;
mod scene;
mod session;
mod stub;
mod tap;
mod traps;

use std::cell::RefCell;
use std::io;
use std::process::ExitStatus;
use std::rc::{Rc, Weak};

use self::driver::Outcome;
pub(crate) use self::driver::{halts_at_fault, halts_before_death, run_or_halt};
use self::file_uses::Screen;
use self::history::History;
use self::session::Session;
use self::tap::Tap;
use crate::host::tracee::Errno;
use crate::linux::Stepper;
use crate::linux::kernel::Kernel;
use crate::linux::kernel::observer::FileAccess;
use crate::linux::kernel::processes::Processes;
use crate::linux::kernel::storage::FileUse;
use crate::{DebugPort, Error, Step};

/// A session of GDB with the successive programs of one host. Dropping it ends the session.
pub struct Gdb(Rc<RefCell<Session>>);

/// The observer of a program that GDB can show, or of a copy that replays it.
#[derive(Default)]
pub(crate) struct Debugging {
    tap: Option<Box<Tap>>,
}

/// The session and the history of a program. It has snapshots, so it is kept out of the kernel.
#[derive(Default)]
pub(crate) struct Replay(Option<Box<Attachment>>);

struct Attachment {
    session: Weak<RefCell<Session>>,
    history: History,
    exit: Option<ExitStatus>,
}

impl Gdb {
    /// Fails in a build that cannot serve GDB.
    pub fn new() -> io::Result<Self> {
        Ok(Self(Rc::default()))
    }

    /// Makes the host wait for a connection as soon as it runs a program that GDB can show. `tell` gets
    /// messages for the user, which complete the sentence "The server ...".
    pub fn listen(&self, port: DebugPort, tell: impl Fn(&str) + 'static) {
        self.0.borrow_mut().listen(port, Box::new(tell));
    }

    /// Whether GDB has connected, even if it has left since.
    pub fn has_connected(&self) -> bool {
        self.0.borrow().has_connected()
    }
}

impl Debugging {
    pub(crate) fn is_tapped(&self) -> bool {
        self.tap.is_some()
    }

    /// Notes an access that no replay may repeat, and makes it fail in a replay.
    pub(crate) fn screen(&self, kernel: &Kernel, access: FileAccess<'_>) -> Result<(), Errno> {
        let Some(tap) = &self.tap else { return Ok(()) };
        let screen = Screen {
            tape: &tap.tape,
            stretch: stretch_number(kernel),
            view: &kernel.interceptor.view,
            files: &kernel.storage.files,
        };
        let effect = match access {
            FileAccess::Descriptor(number, kind) => screen.descriptor(kernel.task().tracee, number, kind),
            FileAccess::Paths(call, targets) => screen.targets(call, &kernel.process_view(), targets),
            FileAccess::Change(real) => screen.effect(real, FileUse::Change),
        };
        if let Some(effect) = effect? {
            tap.note_effect(effect);
        }
        Ok(())
    }
}

impl Stepper {
    /// Lets GDB show this program from now on. The run gets slower, but stays the same.
    pub fn set_gdb(&mut self, gdb: &Gdb) {
        if self.replay.0.is_some() || gdb.0.borrow().is_over() {
            return;
        }
        remove_patches(&mut self.kernel.processes);
        let attachment =
            Attachment { session: Rc::downgrade(&gdb.0), history: History::begin(self), exit: None };
        self.replay.0 = Some(Box::new(attachment));
        gdb.0.borrow_mut().begin_program(self);
    }

    /// Between two steps, waits for GDB if it is expected, and serves it if it has interrupted the program.
    pub fn serve_gdb(&mut self) {
        with_session(self, |live, session, attachment| session.between_steps(live, &mut attachment.history));
    }

    fn tap(&self) -> &Tap {
        self.kernel.observers.debugging.tap.as_ref().expect("a program that GDB can show has a tap")
    }

    fn tap_mut(&mut self) -> &mut Tap {
        self.kernel.observers.debugging.tap.as_mut().expect("a program that GDB can show has a tap")
    }
}

/// Takes a step, unless the program has no session.
pub(crate) fn step(live: &mut Stepper, now_ns: u64) -> Option<Result<Step, Error>> {
    with_session(live, |live, session, Attachment { history, exit, .. }| {
        session.between_steps(live, history);
        history.begin_step(live, now_ns);
        loop {
            let outcome = driver::proceed(live);
            history.note_effect(live);
            match outcome {
                Outcome::Halted => session.at_halt(live, history),
                Outcome::Finished(result) => {
                    history.end_step(live, &result);
                    *exit = (*result).as_ref().ok().and_then(|step| step.first_exit);
                    return *result;
                }
            }
        }
    })
}

/// Makes a change between two steps, and records it if the program has a history.
pub(crate) fn input<T>(live: &mut Stepper, change: impl Fn(&mut Stepper) -> T + 'static) -> T {
    let Some(mut attachment) = live.replay.0.take() else { return change(live) };
    let result = attachment.history.change(live, change);
    live.replay.0 = Some(attachment);
    result
}

fn stretch_number(kernel: &Kernel) -> u64 {
    kernel.shared.mapping().calls().wrapping_add(kernel.shared.turns.get())
}

fn with_session<T>(
    live: &mut Stepper,
    work: impl FnOnce(&mut Stepper, &mut Session, &mut Attachment) -> T,
) -> Option<T> {
    let mut attachment = live.replay.0.take()?;
    let Some(session) = attachment.session.upgrade().filter(|it| !it.borrow().is_over()) else {
        driver::remove_tap(live);
        return None;
    };
    let result = work(live, &mut session.borrow_mut(), &mut attachment);
    live.replay.0 = Some(attachment);
    Some(result)
}

/// A breakpoint in a patched site would be missed, or would damage the patch.
fn remove_patches(processes: &mut Processes) {
    for id in processes.ids().collect::<Vec<_>>() {
        let process = processes.get_mut(id).expect("it was just listed");
        process.sites.clear();
        for (address, [original, jump]) in std::mem::take(&mut process.patches) {
            traps::replace(process.tracee, address, &jump, &original);
        }
    }
}

impl Drop for Attachment {
    fn drop(&mut self) {
        if let Some(session) = self.session.upgrade() {
            session.borrow_mut().end_program(self.exit);
        }
    }
}
