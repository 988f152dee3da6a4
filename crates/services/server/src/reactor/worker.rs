//! The worker thread, which runs long computations one at a time so that they do not block the event loop.
//! When its short queue is full, further computations fail with "busy".

use std::sync::Arc;
use std::{io, thread};

use crossbeam_channel::{Receiver, Sender, TrySendError, bounded};
use mio::Waker;
use ovid_agent::compute::compute;
use ovid_agent::{Done, Work};

use crate::server::WorkId;

/// The capacity of the queue. Each computation takes tens of milliseconds, so the last one in a full queue
/// waits a few seconds.
const COMPUTATIONS_MAX: usize = 64;

/// The event loop's ends of the channels. When they are dropped, the thread exits after its current
/// computation.
#[derive(Debug)]
pub(super) struct Worker {
    computations: Sender<(WorkId, Work)>,
    results: Receiver<(WorkId, Done)>,
}

impl Worker {
    pub(super) fn start(waker: Arc<Waker>) -> io::Result<Self> {
        let (computations, waiting) = bounded(COMPUTATIONS_MAX);
        let (done, results) = bounded(COMPUTATIONS_MAX);
        thread::Builder::new().name("worker".into()).spawn(move || serve(&waiting, &done, &waker))?;
        Ok(Self { computations, results })
    }

    /// Queues a computation. Returns a failure immediately if it cannot be queued.
    pub(super) fn submit(&mut self, id: WorkId, work: Work) -> Option<Done> {
        match self.computations.try_send((id, work)) {
            Ok(()) => None,
            Err(TrySendError::Full(_)) => Some(Done::Failed("busy".into())),
            Err(TrySendError::Disconnected(_)) => Some(Done::Failed("the worker thread has ended".into())),
        }
    }

    /// Returns the next result without blocking.
    pub(super) fn next_result(&mut self) -> Option<(WorkId, Done)> {
        self.results.try_recv().ok()
    }
}

fn serve(computations: &Receiver<(WorkId, Work)>, done: &Sender<(WorkId, Done)>, waker: &Waker) {
    while let Ok((id, work)) = computations.recv() {
        let result = compute(&work);
        // This cannot deadlock: the event loop drains results and never waits for this thread.
        if done.send((id, result)).is_err() || waker.wake().is_err() {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use ovid_agent::{PasswordCost, Secret};

    use super::*;

    #[test]
    fn every_accepted_computation_has_a_result_and_others_are_refused_at_once() {
        let poll = mio::Poll::new().expect("a poll");
        let waker = Arc::new(Waker::new(poll.registry(), mio::Token(0)).expect("a waker"));
        let mut worker = Worker::start(waker).expect("a thread");
        let work = Work::HashPassword {
            password: Secret(Bytes::from_static(b"secret")),
            salt: [1; 16],
            cost: PasswordCost { memory_kib: 1024, passes: 1 },
        };
        // No results are consumed, so the queue fills up however fast the thread is.
        let mut refused = 0;
        let mut submitted = 0;
        while refused == 0 {
            submitted += 1;
            if let Some(done) = worker.submit(WorkId(submitted), work.clone()) {
                assert_eq!(done, Done::Failed("busy".into()));
                refused += 1;
            }
        }
        assert!(submitted > COMPUTATIONS_MAX as u64);
        let Worker { computations, results } = worker;
        drop(computations);
        let done: Vec<u64> = results.iter().map(|(id, _)| id.0).collect();
        assert_eq!(done, (1..submitted).collect::<Vec<_>>());
    }
}
