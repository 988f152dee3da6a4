//! A pseudoterminal of a host whose master end is outside the host, where a person types.

use std::io;

use crate::Attention;
use crate::linux::Stepper;
use crate::linux::kernel::open_files::File;
use crate::linux::kernel::terminals::{End, HAS_INPUT};
use crate::linux::kernel::threads::{Interest, State};

/// The master end. It belongs to the stepper that has opened it.
pub struct Keyboard(End);

impl Stepper {
    /// Adds a terminal, which a command can open at [`Keyboard::path`].
    pub fn open_keyboard(&mut self) -> io::Result<Keyboard> {
        let end = self.kernel.terminals.open_master(libc::O_RDWR)?;
        end.terminal().is_unlocked = true;
        Ok(Keyboard(end))
    }

    /// Types on a terminal whose window has this many rows and columns.
    pub fn press_keys(&mut self, Keyboard(end): &Keyboard, keys: &[u8], (rows, columns): (u16, u16)) {
        self.kernel.resize_terminal(end, u64::from(columns) << 16 | u64::from(rows));
        for signal in end.write(keys) {
            self.kernel.signal_foreground(end, signal);
        }
    }

    /// Whether the program waits for keys.
    pub fn attention(&self, Keyboard(master): &Keyboard) -> Attention {
        let is_keys = |it: &Interest| {
            it.events & (libc::POLLIN | HAS_INPUT) != 0
                && matches!(&it.file, File::Terminal(end) if end.number == master.number)
        };
        let control = master.terminal().control;
        let foreground: Vec<_> =
            control.iter().flat_map(|it| self.kernel.processes.members(it.foreground)).collect();
        // A line editor turns the terminal's own editing off.
        let has_editor = !master.terminal().discipline.settings().is_canonical();
        let all = self.kernel.tasks.iter().map(|(&slot, task)| match &task.state {
            State::Waiting(wait)
                if !self.kernel.is_over(slot, wait) && !self.is_signalled(slot, wait.mask) =>
            {
                match wait.interests() {
                    [only] if is_keys(only) && wait.deadline_ns.is_none() => Attention::Full,
                    several if several.iter().any(is_keys) => Attention::Divided,
                    [Interest { file: File::Epoll(_), .. }]
                        if has_editor && foreground.contains(&task.process) =>
                    {
                        Attention::Divided
                    }
                    _ => Attention::None,
                }
            }
            _ => Attention::None,
        });
        all.max().unwrap_or(Attention::None)
    }
}

impl Keyboard {
    /// The path of the terminal on its host.
    pub fn path(&self) -> String {
        format!("/dev/pts/{}", self.0.number)
    }

    /// What has been printed since the last call.
    pub fn take_output(&self) -> Vec<u8> {
        if self.0.unread_bytes() == 0 { Vec::new() } else { self.0.read(usize::MAX) }
    }
}
