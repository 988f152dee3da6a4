//! Runs whatever takes virtual time, such as a start or a fault, as an `async` task beside the engine.
//!
//! Nothing wakes a task. All tasks are polled, oldest first, whenever the cluster has changed or one of their
//! deadlines has come.

use std::cell::{Cell, RefCell, RefMut};
use std::pin::Pin;
use std::rc::Rc;
use std::task::{self, Poll, Waker};

use ovid_agent::time::Time;

use crate::cluster::{Cluster, FOREVER};
use crate::file::System;

type Task<'a> = Pin<Box<dyn Future<Output = anyhow::Result<()>> + 'a>>;

/// Owns the tasks. Dropping it drops the cluster, which kills its processes.
pub(crate) struct Executor<'a> {
    pub(crate) context: Context<'a>,
    tasks: Vec<Task<'a>>,
}

/// A task's access to the cluster.
#[derive(Clone)]
pub(crate) struct Context<'a>(Rc<Shared<'a>>);

struct Shared<'a> {
    system: &'a System,
    seed: u64,
    cluster: RefCell<Cluster<'a>>,
    spawned: RefCell<Vec<Task<'a>>>,
    /// The earliest deadline of a waiting task.
    due: Cell<Time>,
}

impl<'a> Executor<'a> {
    pub(crate) fn new(cluster: Cluster<'a>, seed: u64) -> Self {
        let (system, due) = (cluster.system, Cell::new(FOREVER));
        let shared = Shared { system, seed, cluster: cluster.into(), spawned: RefCell::default(), due };
        Self { context: Context(Rc::new(shared)), tasks: Vec::new() }
    }

    /// Returns earlier if there is news.
    pub(crate) fn run_until(&mut self, end: Time) -> anyhow::Result<()> {
        let shared = &self.context.0;
        loop {
            shared.cluster.borrow_mut().has_changed = false;
            shared.due.set(end);
            self.tasks.append(&mut shared.spawned.borrow_mut());
            for mut task in std::mem::take(&mut self.tasks) {
                match task.as_mut().poll(&mut task::Context::from_waker(Waker::noop())) {
                    Poll::Ready(result) => result?,
                    Poll::Pending => self.tasks.push(task),
                }
            }
            let mut cluster = shared.cluster.borrow_mut();
            if !cluster.news.is_empty() || cluster.engine.now() >= end && !cluster.has_changed {
                return Ok(());
            }
            cluster.run_until(shared.due.get())?;
        }
    }
}

impl Drop for Executor<'_> {
    fn drop(&mut self) {
        // A task that has not started refers to the list that holds it.
        self.context.0.spawned.take();
    }
}

impl<'a> Context<'a> {
    /// A task must not hold the result while it waits.
    pub(crate) fn cluster(&self) -> RefMut<'_, Cluster<'a>> {
        self.0.cluster.borrow_mut()
    }

    pub(crate) fn now(&self) -> Time {
        self.cluster().engine.now()
    }

    pub(crate) fn seed(&self) -> u64 {
        self.0.seed
    }

    pub(crate) fn system(&self) -> &'a System {
        self.0.system
    }

    pub(crate) fn spawn(&self, task: impl Future<Output = anyhow::Result<()>> + 'a) {
        self.0.spawned.borrow_mut().push(Box::pin(task));
        self.cluster().has_changed = true;
    }

    pub(crate) async fn sleep_until(&self, deadline: Time) {
        self.wait(deadline, |_| false).await;
    }

    /// Continues at the deadline, or when the condition holds.
    pub(crate) async fn wait(&self, deadline: Time, condition: impl Fn(&mut Cluster<'a>) -> bool) {
        std::future::poll_fn(|_| {
            let mut cluster = self.cluster();
            if cluster.engine.now() >= deadline || condition(&mut cluster) {
                // What the task does next may let an earlier one continue.
                cluster.has_changed = true;
                return Poll::Ready(());
            }
            self.0.due.set(self.0.due.get().min(deadline));
            Poll::Pending
        })
        .await;
    }
}
