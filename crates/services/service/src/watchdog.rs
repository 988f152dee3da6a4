//! Notices an `apply` that never returns during a simulation. Virtual time stands still then, so a second
//! thread watches in real time.

use std::cell::RefCell;
use std::sync::mpsc::{RecvTimeoutError, sync_channel};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread;
use std::time::Duration;

/// The number of calls of `apply` so far, and the command of the call in progress.
type Current = Arc<Mutex<(u64, Option<String>)>>;

thread_local! {
    static CURRENT: RefCell<Option<Current>> = const { RefCell::new(None) };
}

/// Runs `apply`, which executes `command`.
pub(crate) fn watched<T>(command: &str, apply: impl FnOnce() -> T) -> T {
    let Some(current) = CURRENT.with_borrow(Clone::clone) else { return apply() };
    let set = |command| {
        let mut current = current.lock().unwrap_or_else(PoisonError::into_inner);
        *current = (current.0 + 1, command);
    };
    set(Some(command.trim_end().to_owned()));
    let result = apply();
    set(None);
    result
}

/// Runs `simulate`. If one call of `apply` takes longer than `limit`, another thread passes its command to
/// `on_hang`.
pub(crate) fn watch<T>(
    limit: Duration,
    on_hang: impl FnOnce(&str) + Send,
    simulate: impl FnOnce() -> T,
) -> T {
    let current = Current::default();
    CURRENT.set(Some(Arc::clone(&current)));
    let result = thread::scope(|scope| {
        let (_running, ended) = sync_channel::<()>(0);
        scope.spawn(move || {
            // Counting checks instead of reading a clock ignores the time in which the process is stopped.
            let (mut last, mut checks) = (0, 0);
            while ended.recv_timeout(limit / CHECKS) == Err(RecvTimeoutError::Timeout) {
                let (call, command) = current.lock().unwrap_or_else(PoisonError::into_inner).clone();
                checks = if std::mem::replace(&mut last, call) == call { checks + 1 } else { 0 };
                if let Some(command) = command.filter(|_| checks >= CHECKS) {
                    return on_hang(&command);
                }
            }
        });
        simulate()
    });
    CURRENT.set(None);
    result
}

const CHECKS: u32 = 10;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_command_that_does_not_return_is_named() {
        let (report, reported) = sync_channel(1);
        let on_hang = move |command: &str| report.send(command.to_owned()).unwrap();
        let command = watch(Duration::from_millis(10), on_hang, || watched("spin \t", || reported.recv()));
        assert_eq!(command.unwrap(), "spin");
    }
}
