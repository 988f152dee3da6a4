//! Loads a debugger by adding arguments to a process before its first instruction. Unlike a variable of the
//! environment, they reach a program behind any script, and change no other program.

use std::path::PathBuf;

use super::{Debuggers, Owner, Stage};
use crate::debuggers::{DEBUGGER_PORT, EmbeddedDebugger, Loaded};
use crate::host::tracee::{Errno, Tracee};
use crate::linux::exec::auxiliary_vector;
use crate::linux::kernel::language::Language;

/// A debugger whose arguments are on the stack of a process.
#[derive(Clone, Copy)]
pub(crate) struct Offer {
    debugger: EmbeddedDebugger,
    own_port: Option<u16>,
    stage: Stage,
}

/// An argument or a variable, with its address.
type Word = (u64, Vec<u8>);

impl Debuggers {
    /// Whether a new program may get a debugger.
    pub(crate) fn is_wanted(&self) -> bool {
        !self.wanted.is_empty() && self.owner.is_none()
    }

    /// Adds the arguments of the debugger that suits a new program, if one does, and moves its stack pointer.
    pub(crate) fn offer(
        &self,
        tracee: Tracee,
        language: Language,
        stack: &mut u64,
    ) -> Result<Option<Offer>, Errno> {
        let arguments = words(tracee, *stack + 8)?;
        let Some(&debugger) = self.wanted.iter().find(|&&it| suits(it, language, &arguments)) else {
            return Ok(None);
        };
        let (own_port, stage) = if debugger == EmbeddedDebugger::Jdwp {
            let variables = words(tracee, *stack + 8 * (arguments.len() as u64 + 2))?;
            (disable_own_jdwp(tracee, &[arguments, variables].concat())?, Stage::Serving)
        } else {
            let mut options = arguments.iter().map(|it| &it.1[..]).skip_while(|it| !it.ends_with(b"debugpy"));
            (options.find(|it| it == b"--listen").and_then(|_| port_of(options.next()?)), Stage::Requested)
        };
        *stack = insert_arguments(tracee, *stack, &options(debugger))?;
        Ok(Some(Offer { debugger, own_port, stage }))
    }

    /// Call this when the process has the new stack pointer, and then [`Self::review`].
    pub(crate) fn confirm(&mut self, offer: Offer, process: i32, folder: PathBuf) {
        assert!(self.owner.is_none(), "one process at a time has a debugger");
        let Offer { debugger, own_port, stage } = offer;
        let loaded = Loaded { debugger, number: self.loads, own_port, folder };
        self.loads += 1;
        self.owner = Some(Owner { process, loaded, stage });
    }
}

/// Scripts run one-liners and ask for versions before they start their server.
fn suits(debugger: EmbeddedDebugger, language: Language, arguments: &[Word]) -> bool {
    let mut options = arguments.iter().skip(1).map(|it| &it.1[..]).take_while(|it| it.starts_with(b"-"));
    let is_runtime =
        language == if debugger == EmbeddedDebugger::Jdwp { Language::Java } else { Language::Python };
    is_runtime && !arguments.is_empty() && !options.any(|it| matches!(it, b"-c" | b"-version" | b"--version"))
}

fn options(debugger: EmbeddedDebugger) -> Vec<String> {
    match debugger {
        // Python imports the module of a warning's category at its start, even in isolated mode.
        EmbeddedDebugger::Pdb => vec!["-Wignore::pdb.ovid_pdb".to_owned()],
        EmbeddedDebugger::Debugpy => vec![format!("-Wignore::pdb.ovid_debugpy_{DEBUGGER_PORT}")],
        EmbeddedDebugger::Jdwp => vec![
            format!("-agentlib:jdwp=transport=dt_socket,server=y,quiet=y,address=127.0.0.1:{DEBUGGER_PORT}"),
            // Looking at an object assigns its identity hash, which would reorder hash tables.
            "-XX:+UnlockExperimentalVMOptions".to_owned(),
            "-XX:hashCode=2".to_owned(),
        ],
    }
}

/// A JVM refuses a second JDWP library, so the option becomes an unused property. Returns the port that it
/// names.
fn disable_own_jdwp(tracee: Tracee, words: &[Word]) -> Result<Option<u16>, Errno> {
    let mut port = None;
    for (address, word) in words {
        let is_option = |rest: &[u8]| rest.starts_with(b"-agentlib:jdwp=") || rest.starts_with(b"-Xrunjdwp:");
        let Some(start) = (0..word.len()).find(|&start| is_option(&word[start..])) else { continue };
        tracee.write(address + start as u64, b"-D")?;
        let mut parts = word[start..].split(|byte| b", =".contains(byte));
        let named = parts.find(|it| it.ends_with(b"address")).and_then(|_| port_of(parts.next()?));
        // The launcher may execute itself again, with the arguments that it got here.
        port = port.or(named.filter(|&it| it != DEBUGGER_PORT));
    }
    Ok(port)
}

fn port_of(address: &[u8]) -> Option<u16> {
    str::from_utf8(address).ok()?.rsplit(':').next()?.parse().ok()
}

/// Reads an array of strings that ends with a null pointer.
fn words(tracee: Tracee, array: u64) -> Result<Vec<Word>, Errno> {
    let mut words = Vec::new();
    while let [address @ 1..=u64::MAX] = tracee.read_words(array + 8 * words.len() as u64)? {
        // One that is longer than a path, such as a class path, is of no interest.
        words.push((address, tracee.read_string(address).unwrap_or_default()));
    }
    Ok(words)
}

/// Copies the vectors of a new stack below it, with more arguments after the first. Returns their address.
fn insert_arguments(tracee: Tracee, stack: u64, added: &[String]) -> Result<u64, Errno> {
    let end = auxiliary_vector(tracee, stack)?.last().ok_or(Errno::FAULT)?.0 + 32;
    let old = tracee.read(stack, (end - stack) as usize)?;
    let mut vectors: Vec<u64> = old.as_chunks().0.iter().map(|&it| u64::from_ne_bytes(it)).collect();
    let mut top = stack;
    for argument in added.iter().rev() {
        top -= argument.len() as u64 + 1;
        tracee.write(top, &[argument.as_bytes(), &[0]].concat())?;
        vectors.insert(2, top);
        vectors[0] += 1;
    }
    top = (top - 8 * vectors.len() as u64) & !15;
    tracee.write_words(top, &vectors).map(|()| top)
}
