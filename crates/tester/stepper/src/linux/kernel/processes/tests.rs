use libc::{WEXITED, WNOWAIT};

use super::*;

/// Process 10, its child 11, and its grandchildren 12 and 13.
fn family() -> Processes {
    let mut processes = Processes::default();
    processes.add_leader(10, Tracee(10), None);
    for (parent, id) in [(10, 11), (11, 12), (11, 13)] {
        processes.add_child((parent, parent), id, Tracee(id), SIGCHLD);
    }
    processes
}

#[test]
fn a_zombie_exists_until_its_parent_reaps_it() {
    let mut processes = family();
    assert_eq!(processes.reap(11, 12, WEXITED, |_| false), Ok(None));
    assert_eq!(processes.reap(11, 12, WEXITED, |thread| thread == 11), Err(Errno(libc::ECHILD)));
    processes.remove(12, 0x300, Usage::default(), |_| false);
    assert_eq!(processes.receivers(10, 12), Ok(Vec::new()));
    assert_eq!(processes.reap(10, 12, WEXITED, |_| false), Err(Errno(libc::ECHILD)));
    for options in [WEXITED | WNOWAIT, WEXITED] {
        assert_eq!(processes.reap(11, -1, options, |_| false).unwrap().unwrap().status, 0x300);
    }
    assert_eq!(processes.receivers(10, 12), Err(Errno(ESRCH)));
}

#[test]
fn a_subreaper_adopts_orphans_and_their_zombies() {
    let mut processes = family();
    processes.get_mut(10).unwrap().adopts_orphans = true;
    processes.get_mut(13).unwrap().orphan_signal = libc::SIGHUP;
    processes.remove(12, 0, Usage::default(), |_| false);
    let signals = processes.remove(11, 0, Usage::default(), |_| false);
    let signals: Vec<_> = signals.iter().map(|(id, info)| (*id, info.signal())).collect();
    assert_eq!(signals, [(10, SIGCHLD), (10, SIGCHLD), (13, libc::SIGHUP)]);
    assert_eq!(processes.children(10).collect::<Vec<_>>(), [13, 12, 11]);
}

#[test]
fn init_and_a_parent_that_ignores_sigchld_leave_no_zombies() {
    let mut processes = family();
    processes.remove(11, 0, Usage::default(), |_| true);
    processes.remove(12, 0, Usage::default(), |_| false);
    assert_eq!(processes.children(10).count(), 0);
    assert_eq!(processes.children(INIT).collect::<Vec<_>>(), [10, 13]);
}

#[test]
fn a_child_can_have_a_lower_id_than_its_parent() {
    let mut processes = family();
    processes.remove(12, 0, Usage::default(), |_| true);
    processes.add_child((13, 13), 12, Tracee(14), SIGCHLD);
    assert_eq!(processes.parents_first(), [10, 11, 13, 12]);
}

#[test]
fn a_group_stays_within_its_session() {
    let mut processes = family();
    assert_eq!(processes.set_group(10, 12, 12), Err(Errno(ESRCH)));
    assert_eq!(processes.set_group(11, 12, 12), Ok(()));
    assert_eq!(processes.start_session(12), Err(Errno(EPERM)));
    assert_eq!(processes.start_session(13), Ok(()));
    assert_eq!(processes.set_group(12, 12, 13), Err(Errno(EPERM)));
    assert_eq!(processes.receivers(11, 0), Ok(vec![10, 11]));
}
