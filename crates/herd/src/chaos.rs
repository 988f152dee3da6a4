//! Fault injection into real nodes of groups without a server, while their people write, read and answer.
//!
//! Several nodes fail at the same time: they are killed, frozen, cut off, and lose their data ([`faults`]). Each node has one person, who
//! follows some groups: open and private ones, and conversations of two ([`groups`]).
//!
//! **What is checked** ([`findings`]).
//! - *reach*: after the last fault all followers of a group have the same messages, within [`SETTLE_LIMIT`].
//! - *order*: a list or a page shows each message once, and never before the one that it answers. All lists have the same order, at any time.
//! - *privacy*: nobody sees a message of a group that they do not follow.
//! - *loss*: an accepted message is there in the end, unless all nodes that had it were wiped.
//! - *use*: in the end everybody can write to all of their groups.

#![expect(clippy::disallowed_methods, reason = "real processes need real time")]

pub mod findings;
pub mod groups;
pub mod ledger;
pub mod nodes;
pub mod people;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};
use std::{fs, thread};

use anyhow::{Context, anyhow, bail};
use ovid_agent::rng::Rng;
use ovid_testbed::chaos::faults::FaultKind;
use ovid_testbed::chaos::members::journal::Journal;
use ovid_testbed::chaos::members::{Members, faults, name_of, on_each};
use ovid_testbed::chaos::{Options, Progress, create_folder};

use self::findings::Findings;
use self::groups::{Group, Kind};
use self::ledger::{Counts, Ledger, Listing, numbers_of};
use self::nodes::{Node, Nodes};
use self::people::{People, Surroundings};
use crate::groups::console::Answer;

/// The result of a run.
#[derive(Clone, Debug)]
pub struct Report {
    /// The number of injected faults of each kind.
    pub faults: Vec<(FaultKind, u64)>,
    /// How long people have written.
    pub elapsed: Duration,
    pub counts: Counts,
    /// How long after the last fault all followers had the same messages.
    pub agreed: Option<Duration>,
    pub findings: Findings,
}

/// When all followers have to have the same messages after the last fault. A node whose group has split looks for the other part after 375 s at the
/// latest.
pub const SETTLE_LIMIT: Duration = Duration::from_secs(400);
/// The time limit until all nodes have found each other at first. Each looks for a key for the hash table, which takes a while.
const START_LIMIT: Duration = Duration::from_secs(300);
const STEP: Duration = Duration::from_millis(500);
/// More messages than a run has.
const ALL: usize = 1_000_000;
/// All messages, and when they were shown, in the folder of the run.
const MESSAGE_LOG: &str = "messages.log";
/// Gives people other random numbers than the faults.
const PEOPLE_SEED: u64 = 0x4e2d_0001;

/// Runs nodes under faults. An error means that the run has no result.
pub fn run(options: &Options, progress: &Progress<'_>) -> anyhow::Result<Report> {
    create_folder(&options.folder)?;
    let journal = Arc::new(Journal::create(&options.folder)?);
    let mut members = Members::new(options, &journal, Nodes::new(&options.folder))?;
    progress(Duration::ZERO, "the nodes start");
    members.start_all()?;
    let groups = Arc::new(groups::groups(options.servers));
    let nodes = begin(&members, &groups)?;
    let ledger = Arc::new(Ledger::default());
    let around = Surroundings {
        groups: Arc::clone(&groups),
        journal: Arc::clone(&journal),
        ledger: Arc::clone(&ledger),
    };
    let begun = Instant::now();
    let people = People::start(nodes.clone(), &around, (Rng::new(options.seed ^ PEOPLE_SEED), options.rate))?;
    let plan = faults::plan(options.seed, options.servers, &options.kinds, options.duration);
    let faults = members.inject_all(&plan, &options.kinds, progress);
    let people = people.finish();
    let (faults, elapsed) = (faults?, begun.elapsed());
    people?;
    progress(options.duration, "all nodes run again, and have to agree");
    let (agreed, mut last) = settle(&members, &groups, &nodes, &journal)?;
    let mut refused = Vec::new();
    if agreed.is_some() {
        progress(options.duration, "everybody writes once more");
        let refusals = on_each(nodes.len(), |member| people::write_to_all(&nodes[member], member, &around));
        refused = refusals.into_iter().collect::<anyhow::Result<Vec<_>>>()?.concat();
        (_, last) = settle(&members, &groups, &nodes, &journal)?;
    }
    // The nodes are killed.
    drop((members, around));
    let records = Arc::into_inner(journal).context("all threads have ended")?.into_records();
    let evidence = ledger.evidence();
    let messages = options.folder.join(MESSAGE_LOG);
    fs::write(&messages, evidence.messages(&groups))
        .with_context(|| format!("cannot write {}", messages.display()))?;
    let mut findings = Findings::new(&groups, &evidence, &records, &last);
    findings.violations.extend(refused);
    let counts = *ledger.counts();
    Ok(Report { faults, elapsed, counts, agreed, findings })
}

/// Waits until all people see each other, and founds the private groups.
fn begin(members: &Members<Nodes>, groups: &[Group]) -> anyhow::Result<Vec<Node>> {
    let hosts = members.hosts();
    let of = |member, invitations: &Arc<_>| Node::new(hosts, member, invitations);
    let uninvited = Arc::new(BTreeMap::new());
    let begun = Instant::now();
    let square = &groups[0];
    loop {
        members.check()?;
        let seen = on_each(hosts.count(), |member| {
            let node = of(member, &uninvited);
            node.enter()?;
            node.read(square, 1)?;
            match node.command(&format!("who {}", square.name))? {
                Answer::People(people) => Ok(people.len()),
                other => Err(anyhow!("unexpected: {other:?}")),
            }
        });
        if seen.iter().all(|seen| seen.as_ref().is_ok_and(|seen| *seen == hosts.count())) {
            break;
        }
        if begun.elapsed() > START_LIMIT {
            bail!("the nodes have not found each other within {} s: {seen:?}", START_LIMIT.as_secs());
        }
        thread::sleep(STEP);
    }
    let mut invitations = BTreeMap::new();
    for group in groups.iter().filter(|group| group.kind == Kind::Private) {
        let founder = group.people[0];
        let invited = on_each(1, |_| {
            let node = of(founder, &uninvited);
            node.enter()?;
            node.command(&format!("found private {}", group.name))?;
            match node.command(&format!("invite {}", group.name))? {
                Answer::Done(invitation) => Ok(invitation),
                other => Err(anyhow!("unexpected: {other:?}")),
            }
        });
        let invitation = invited.into_iter().next().context("one answer")?;
        invitations.insert(group.name, invitation.with_context(|| format!("{} founds", name_of(founder)))?);
    }
    let invitations = Arc::new(invitations);
    Ok((0..hosts.count()).map(|member| of(member, &invitations)).collect())
}

/// Waits until all followers of each group list the same messages. Returns how long that took, if it was within the limit, and the last lists.
fn settle(
    members: &Members<Nodes>,
    groups: &[Group],
    nodes: &[Node],
    journal: &Journal,
) -> anyhow::Result<(Option<Duration>, Vec<Listing>)> {
    let begun = Instant::now();
    loop {
        members.check()?;
        let asked = Instant::now();
        let lists = on_each(nodes.len(), |member| {
            nodes[member].enter()?;
            let own = groups.iter().enumerate().filter(|(_, group)| group.people.contains(&member));
            let list = |(number, group)| {
                let at = journal.now();
                let messages = numbers_of(&nodes[member].read(group, ALL)?);
                anyhow::Ok(Listing { member, group: number, at, messages })
            };
            let lists = own.map(list).collect::<anyhow::Result<Vec<Listing>>>();
            lists.with_context(|| format!("{} does not answer after the last fault", name_of(member)))
        });
        let is_late = begun.elapsed() > SETTLE_LIMIT;
        let lists: anyhow::Result<Vec<Vec<Listing>>> = lists.into_iter().collect();
        match lists {
            Ok(lists) => {
                let lists = lists.concat();
                if is_same(&lists) {
                    return Ok((Some(begun.elapsed()), lists));
                }
                if is_late {
                    return Ok((None, lists));
                }
            }
            Err(error) if is_late => return Err(error),
            Err(_) => {}
        }
        // Long lists must not keep the nodes from their work.
        thread::sleep(STEP.max(asked.elapsed() * 3));
    }
}

/// Whether all followers of each group list the same.
fn is_same(lists: &[Listing]) -> bool {
    let mut groups = BTreeMap::new();
    lists.iter().all(|list| *groups.entry(list.group).or_insert(&list.messages) == &list.messages)
}
