//! Offers GDB for the host that a person debugs, unless its program turns out to need an agent.

use ovid_stepper::{DebugPort, Gdb, Stepper};

use crate::{Console, Debugger};

pub(super) enum Offer {
    Unused,
    Open(Gdb),
    /// Another debugger has been chosen.
    Withdrawn,
}

impl Offer {
    pub(super) fn new(debugger: Option<Debugger>) -> Self {
        if matches!(debugger, None | Some(Debugger::Gdb)) { Self::Unused } else { Self::Withdrawn }
    }

    /// Begins to record the host's program, and serves GDB if it is waiting.
    pub(super) fn serve(&mut self, stepper: &mut Stepper) {
        if stepper.has_embedded_debugger() && !self.was_used() {
            *self = Self::Withdrawn;
        }
        if let Ok(Some(gdb)) = self.open() {
            stepper.set_gdb(gdb);
            stepper.serve_gdb();
        }
    }

    /// `name` gives the host's name, which is known only after its start.
    pub(super) fn listen(
        &mut self,
        port: &DebugPort,
        console: Console,
        name: impl Fn() -> String + 'static,
    ) -> std::io::Result<()> {
        let Some(gdb) = self.open()? else { return Ok(()) };
        gdb.listen(port.clone(), move |text| console.say(&format!("{} {text}", name())));
        Ok(())
    }

    pub(super) fn was_used(&self) -> bool {
        matches!(self, Self::Open(gdb) if gdb.has_connected())
    }

    fn open(&mut self) -> std::io::Result<Option<&Gdb>> {
        if matches!(self, Self::Unused) {
            *self = Self::Open(Gdb::new()?);
        }
        Ok(if let Self::Open(gdb) = self { Some(gdb) } else { None })
    }
}
