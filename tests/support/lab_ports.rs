//! Without network namespaces, graded servers use the lab's ports on this machine, so only one test at a time
//! may run them.

use std::process::Command;
use std::sync::{LazyLock, Mutex, MutexGuard, PoisonError};

pub(crate) fn lock_lab_ports() -> Option<MutexGuard<'static, ()>> {
    static LAB_PORTS: Mutex<()> = Mutex::new(());
    (!*HAS_OWN_NETWORKS).then(|| LAB_PORTS.lock().unwrap_or_else(PoisonError::into_inner))
}

static HAS_OWN_NETWORKS: LazyLock<bool> = LazyLock::new(|| {
    let succeeds = |words: &[&str]| {
        Command::new("unshare").args(words).output().is_ok_and(|output| output.status.success())
    };
    succeeds(&["--net", "true"]) || succeeds(&["--user", "--net", "true"])
});
