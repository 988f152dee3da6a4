//! The threads that run the agents' Postgres transactions. Each thread has one connection.
//!
//! **Invariants.** A transaction has at most one result. An unresponsive database ties up a bounded number of
//! threads and transactions, and does not delay other databases.

#![expect(clippy::disallowed_methods, reason = "transactions wait in real time")]

mod connect;
mod connection;
mod passfile;

use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, anyhow, ensure};
use crossbeam_channel::{Receiver, RecvTimeoutError, Sender, bounded};
use mio::Waker;
use ovid_agent::sorted::SortedMap;
use ovid_agent::{Database, Done, SqlTransaction};

pub use self::connection::SqlConnection;
use crate::server::WorkId;

/// Two pools per database: one for read-only transactions and one for all others.
#[derive(Debug, Default)]
pub(super) struct SqlPools(SortedMap<(Database, bool), Pool>);

/// A pool of connection threads. They exit when the pool is dropped.
#[derive(Debug)]
struct Pool {
    jobs: (Sender<Job>, Receiver<Job>),
    results: (Sender<Finished>, Receiver<Finished>),
    threads: usize,
    /// The number of unfinished transactions.
    open: usize,
    used_at: Instant,
}

type Job = (WorkId, SqlTransaction, Instant);
type Finished = (WorkId, Done);

impl SqlPools {
    /// Queues a transaction.
    pub(super) fn send(
        &mut self,
        id: WorkId,
        transaction: SqlTransaction,
        waker: Arc<Waker>,
    ) -> anyhow::Result<()> {
        let now = Instant::now();
        self.0.retain(|_, pool| pool.open > 0 || now < pool.used_at + IDLE_TIMEOUT);
        // The channels have room for all open transactions and their results, so no sender blocks.
        let new = || Pool {
            jobs: bounded(OPEN_MAX),
            results: bounded(OPEN_MAX),
            threads: 0,
            open: 0,
            used_at: now,
        };
        let pool = self.0.entry((transaction.database.clone(), transaction.read_only)).or_insert_with(new);
        ensure!(pool.open < OPEN_MAX, "too many transactions are waiting for the database");
        if pool.threads <= pool.open && pool.threads < THREADS_MAX {
            let (jobs, results) = (pool.jobs.1.clone(), pool.results.0.clone());
            let thread = thread::Builder::new().name("postgres".into());
            thread.spawn(move || serve(&jobs, &results, &waker)).context("cannot start a database thread")?;
            pool.threads += 1;
        }
        pool.jobs.0.try_send((id, transaction, now))?;
        pool.open += 1;
        pool.used_at = now;
        Ok(())
    }

    /// Returns the next result without blocking.
    pub(super) fn next_result(&mut self) -> Option<Finished> {
        self.0.values_mut().find_map(|pool| pool.results.1.try_recv().ok().inspect(|_| pool.open -= 1))
    }
}

fn serve(jobs: &Receiver<Job>, results: &Sender<Finished>, waker: &Waker) {
    let mut connection = SqlConnection::default();
    loop {
        match jobs.recv_timeout(IDLE_TIMEOUT) {
            Ok((id, transaction, since)) => {
                let result = if since.elapsed() < transaction.time_max {
                    connection.run(&transaction)
                } else {
                    Err(anyhow!("all connections to the database are busy"))
                };
                let done = result.map_or_else(|error| Done::Failed(format!("{error:#}")), Done::Selected);
                if results.send((id, done)).is_err() || waker.wake().is_err() {
                    return;
                }
            }
            Err(RecvTimeoutError::Timeout) => connection = SqlConnection::default(),
            Err(RecvTimeoutError::Disconnected) => return,
        }
    }
}

const THREADS_MAX: usize = 4;
const OPEN_MAX: usize = 128;
/// An unused connection is closed after this time.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);
