//! Ends a child process when its parent has ended, even if the parent was killed.

use std::io::{self, Read};
use std::thread;
use std::time::Duration;

use anyhow::Context;
use rustix::process::{Signal, getpid, kill_process};

/// The time limit for an orderly shutdown.
const STOP_LIMIT: Duration = Duration::from_secs(3);

/// Ends this process when standard input is closed, with SIGTERM first and SIGKILL after [`STOP_LIMIT`]. Standard input has to be a pipe whose other end
/// only the parent holds: the kernel closes it, even if the parent was killed. If this process is stopped at that moment, Linux resumes it; on other
/// systems it ends once it is resumed.
pub fn die_with_parent() -> anyhow::Result<()> {
    #[cfg(target_os = "linux")]
    rustix::process::set_parent_process_death_signal(Some(Signal::CONT))
        .context("cannot ask to be resumed when the parent has ended")?;
    thread::Builder::new().name("parent".to_owned()).spawn(wait_and_end).context("cannot start a thread")?;
    Ok(())
}

fn wait_and_end() {
    let mut scrap = [0; 64];
    let mut stdin = io::stdin().lock();
    loop {
        match stdin.read(&mut scrap) {
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            // After a read error, the end of the parent could no longer be noticed.
            Ok(0) | Err(_) => break,
            Ok(_) => {}
        }
    }
    log::info!("ending, since the parent process has ended");
    let _ = kill_process(getpid(), Signal::TERM);
    let _ = crossbeam_channel::after(STOP_LIMIT).recv();
    let _ = kill_process(getpid(), Signal::KILL);
}
