//! Terminates a child process when its parent exits, even if the parent was killed.

use std::io::{self, Read};
use std::thread;
use std::time::Duration;

use anyhow::Context;
use rustix::process::{Signal, getpid, kill_process};

/// How long a graceful shutdown may take.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(3);

/// Terminates this process when standard input is closed, with SIGTERM first and SIGKILL after
/// [`SHUTDOWN_TIMEOUT`]. Standard input must be a pipe whose write end only the parent holds. The kernel then
/// closes the pipe when the parent exits, even if it is killed. If this process is suspended at that moment,
/// Linux resumes it; on other systems it exits only after something else resumes it.
pub fn die_with_parent() -> anyhow::Result<()> {
    #[cfg(target_os = "linux")]
    rustix::process::set_parent_process_death_signal(Some(Signal::CONT))
        .context("cannot set the parent-death signal")?;
    thread::Builder::new()
        .name("parent".to_owned())
        .spawn(wait_for_parent_exit)
        .context("cannot start a thread")?;
    Ok(())
}

fn wait_for_parent_exit() {
    let mut scrap = [0; 64];
    let mut stdin = io::stdin().lock();
    loop {
        match stdin.read(&mut scrap) {
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            // Treat a read error like end of file, since the parent's exit could no longer be detected.
            Ok(0) | Err(_) => break,
            Ok(_) => {}
        }
    }
    log::info!("exiting because the parent process has exited");
    let _ = kill_process(getpid(), Signal::TERM);
    let _ = crossbeam_channel::after(SHUTDOWN_TIMEOUT).recv();
    let _ = kill_process(getpid(), Signal::KILL);
}
