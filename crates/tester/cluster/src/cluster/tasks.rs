//! Runs whatever takes virtual time, such as a start or a fault, as an `async` task beside the engine.
//!
//! Nothing wakes a task. All tasks are polled, oldest first, whenever the cluster has changed or one of their
//! deadlines has come.

use std::cell::{Cell, RefCell, RefMut};
use std::pin::Pin;
use std::rc::Rc;
use std::task::{self, Poll, Waker};

use ovid_agent::time::Time;

use super::{Cluster, FOREVER};
use crate::blueprint::Blueprint;

type Task<'a> = Pin<Box<dyn Future<Output = anyhow::Result<()>> + 'a>>;

/// Owns the tasks. Dropping it drops the cluster, which kills its processes.
pub struct Executor<'a> {
    pub context: Context<'a>,
    tasks: Vec<Task<'a>>,
}

/// A task's access to the cluster.
#[derive(Clone)]
pub struct Context<'a>(Rc<Shared<'a>>);

struct Shared<'a> {
    blueprint: &'a Blueprint,
    cluster: RefCell<Cluster<'a>>,
    spawned: RefCell<Vec<Task<'a>>>,
    /// The earliest deadline of a waiting task.
    due: Cell<Time>,
}

impl<'a> Executor<'a> {
    pub fn new(cluster: Cluster<'a>) -> Self {
        let (blueprint, due) = (cluster.blueprint, Cell::new(FOREVER));
        let shared = Shared { blueprint, cluster: cluster.into(), spawned: RefCell::default(), due };
        Self { context: Context(Rc::new(shared)), tasks: Vec::new() }
    }

    /// Returns earlier if there is news.
    pub fn run_until(&mut self, end: Time) -> anyhow::Result<()> {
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
    pub fn cluster(&self) -> RefMut<'_, Cluster<'a>> {
        self.0.cluster.borrow_mut()
    }

    pub fn now(&self) -> Time {
        self.cluster().engine.now()
    }

    pub(crate) fn blueprint(&self) -> &'a Blueprint {
        self.0.blueprint
    }

    pub fn spawn(&self, task: impl Future<Output = anyhow::Result<()>> + 'a) {
        self.0.spawned.borrow_mut().push(Box::pin(task));
        self.cluster().has_changed = true;
    }

    pub async fn sleep_until(&self, deadline: Time) {
        self.wait(deadline, |_| false).await;
    }

    /// Continues at the deadline, or when the condition holds.
    pub async fn wait(&self, deadline: Time, condition: impl Fn(&mut Cluster<'a>) -> bool) {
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
