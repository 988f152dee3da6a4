//! The workload of a chaos run: one user per node. Users write, read and reply, and keep a web page open that
//! shows new messages.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use anyhow::bail;
use ovid_agent::rng::{Probability, Rng};
use ovid_grid::http::HttpError;
use ovid_testbed::chaos::members::journal::Journal;
use ovid_testbed::chaos::members::name_of;
use ovid_testbed::chaos::workers::Workers;

use super::evidence::{EvidenceCollector, Listing, Post, numbers_of, text_of};
use super::groups::{Group, Kind};
use super::nodes::{Node, is_for_now};

/// The running users.
#[derive(Debug)]
pub(crate) struct People {
    workers: Workers,
}

/// The state that all users share.
#[derive(Clone, Debug)]
pub(crate) struct Surroundings {
    pub groups: Arc<Vec<Group>>,
    pub journal: Arc<Journal>,
    pub ledger: Arc<EvidenceCollector>,
}

struct Person {
    member: usize,
    node: Node,
    shared: Surroundings,
    rng: Rng,
}

/// How many messages a user reads before writing.
const READ: usize = 20;
/// The delay before a user reopens the web page.
const REOPEN_DELAY: Duration = Duration::from_millis(100);

impl People {
    /// Starts one user per node. Each writes `rate` messages per second on average.
    pub(crate) fn start(
        nodes: Vec<Node>,
        shared: &Surroundings,
        (mut rng, rate): (Rng, u32),
    ) -> anyhow::Result<Self> {
        let mut workers = Workers::default();
        for (member, node) in nodes.into_iter().enumerate() {
            let (name, shared) = (name_of(member), shared.clone());
            let person = Person { member, node: node.clone(), shared: shared.clone(), rng: rng.fork() };
            workers.spawn(&format!("person {name}"), move |ending| person.run(rate, ending))?;
            workers.spawn(&format!("page {name}"), move |ending| watch(member, &node, &shared, ending))?;
        }
        Ok(Self { workers })
    }

    /// Stops all users after their current request.
    pub(crate) fn finish(self) -> anyhow::Result<()> {
        self.workers.finish()
    }
}

impl Person {
    fn run(mut self, rate: u32, is_ending: &AtomicBool) -> anyhow::Result<()> {
        self.node.enter()?;
        let groups = Arc::clone(&self.shared.groups);
        let own = groups.iter().enumerate().filter(|(_, group)| group.people.contains(&self.member));
        let own: Vec<(usize, &Group)> = own.collect();
        while !is_ending.load(Ordering::Relaxed) {
            let (number, group) = self.rng.pick(&own).copied().expect("everybody has groups");
            match self.write(number, group) {
                Ok(()) => {}
                Err(HttpError::NoConnection(_)) => self.shared.ledger.counts().unsent += 1,
                Err(HttpError::NoAnswer(_)) => self.shared.ledger.counts().unknown += 1,
                Err(HttpError::Refused { text, .. }) if is_for_now(group.kind, &text) => {
                    self.shared.ledger.counts().unsent += 1;
                }
                // Apart from the temporary errors above, faults never justify rejecting a valid message.
                Err(HttpError::Refused { status, text }) => bail!(
                    "{} rejected a message to {} with status {status}: {text}",
                    name_of(self.member),
                    group.title()
                ),
            }
            let pause = self.rng.duration(Duration::ZERO, 2 * Duration::from_secs(1) / rate);
            thread::sleep(pause);
        }
        Ok(())
    }

    /// Reads the latest messages of a group, then writes a new one. With probability 1/2, the new message
    /// replies to the last one read.
    fn write(&mut self, number: usize, group: &Group) -> Result<(), HttpError> {
        let Surroundings { journal, ledger, .. } = &self.shared;
        let at = journal.now();
        let messages = numbers_of(&self.node.read(group, READ)?);
        let answers = messages.last().copied().filter(|_| self.rng.chance(Probability::percent(50)));
        ledger.evidence().listings.push(Listing { member: self.member, group: number, at, messages });
        post(&self.node, self.member, &self.shared, number, answers)
    }
}

/// Writes a message to a group.
fn post(
    node: &Node,
    member: usize,
    shared: &Surroundings,
    group: usize,
    answers: Option<u64>,
) -> Result<(), HttpError> {
    let Surroundings { groups, journal, ledger } = shared;
    let number = ledger.add_post(Post { by: member, group, answers, sent: journal.now(), accepted: None });
    let verb = if groups[group].kind == Kind::Direct { "to" } else { "say" };
    let text = text_of(number, answers);
    node.command(&format!("{verb} {} {text}", groups[group].name_for(member)))?;
    let place = usize::try_from(number).expect("a message number is an index");
    ledger.evidence().posts[place].accepted = Some(journal.now());
    Ok(())
}

/// Writes one more message to each of a user's groups, and returns the errors.
pub(crate) fn write_to_all(node: &Node, member: usize, shared: &Surroundings) -> anyhow::Result<Vec<String>> {
    node.enter()?;
    let groups = shared.groups.iter().enumerate().filter(|(_, group)| group.people.contains(&member));
    let refusal = |(number, group): (usize, &Group)| {
        let error = post(node, member, shared, number, None).err()?;
        Some(format!("{} cannot write to {} after the last fault: {error}", name_of(member), group.title()))
    };
    Ok(groups.filter_map(refusal).collect())
}

/// Keeps the user's web page open throughout the run, reopening it after each restart of the node.
fn watch(member: usize, node: &Node, shared: &Surroundings, is_ending: &AtomicBool) -> anyhow::Result<()> {
    let Surroundings { journal, ledger, .. } = shared;
    node.enter()?;
    while !is_ending.load(Ordering::Relaxed) {
        let page = ledger.add_page(member, journal.now());
        let end = node.watch(is_ending, |number| {
            ledger.evidence().pages[page].shown.push((journal.now(), number));
        });
        if let Err(HttpError::Refused { status, text }) = end {
            bail!("{} rejected a web client with status {status}: {text}", name_of(member));
        }
        thread::sleep(REOPEN_DELAY);
    }
    Ok(())
}
