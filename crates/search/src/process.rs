//! Prepares this process for running other people's programs.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};

/// The first signal sets the flag, which stops the nodes. A second one exits this process, in case the
/// checker takes too long.
pub fn stop_on_signals() -> std::io::Result<Arc<AtomicBool>> {
    let stop = Arc::new(AtomicBool::new(false));
    for signal in [SIGINT, SIGTERM, SIGHUP] {
        signal_hook::flag::register_conditional_shutdown(signal, 130, Arc::clone(&stop))?;
        signal_hook::flag::register(signal, Arc::clone(&stop))?;
    }
    Ok(stop)
}

/// Programs run as the same user. They must not read the solutions in this program, or write to its output,
/// through /proc. In virtual time they have a /proc of their own. Nor may they or their build scripts inherit
/// the grader's console.
pub fn hide_from_programs() -> std::io::Result<()> {
    drop(ovid_engine::Console::inherited());
    #[cfg(target_os = "linux")]
    rustix::process::set_dumpable_behavior(rustix::process::DumpableBehavior::NotDumpable)?;
    Ok(())
}
