//! Prepares this process for running other people's programs.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, LazyLock, OnceLock};

use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM, SIGUSR1};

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

/// The grader sends SIGUSR1 when a test has reached its limit. A run then notes its [`last_position`], and
/// stops the search.
pub fn watch_time_limit() -> std::io::Result<()> {
    signal_hook::flag::register(SIGUSR1, Arc::clone(&IS_TIME_UP)).map(drop)
}

pub fn is_time_up() -> bool {
    IS_TIME_UP.load(Ordering::Relaxed)
}

/// The virtual time and the busiest thread's stack when the time was up.
pub fn last_position() -> Option<&'static str> {
    LAST_POSITION.get().map(String::as_str)
}

pub(crate) fn note_last_position(text: String) {
    LAST_POSITION.get_or_init(|| text);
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

static IS_TIME_UP: LazyLock<Arc<AtomicBool>> = LazyLock::new(Arc::default);
static LAST_POSITION: OnceLock<String> = OnceLock::new();
