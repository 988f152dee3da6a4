//! Injects faults into real nodes of Herd, the serverless group chat, while their users write, read and
//! reply.
//!
//! Several nodes can fail at the same time: they are killed, frozen or partitioned, or their disks are wiped
//! ([`faults`]). Each node has one user, who follows a mix of open groups, private groups and direct
//! conversations ([`groups`]).
//!
//! **Checked properties** ([`findings`]).
//! - *reach*: within [`SETTLE_LIMIT`] after the last fault, all followers of a group have the same messages.
//! - *order*: a node's message lists and its web client show each message once, and never show a reply before
//!   its parent. All lists agree on the order at all times.
//! - *privacy*: users only see messages of groups that they follow.
//! - *loss*: an accepted message survives, unless all nodes that had it were wiped.
//! - *use*: at the end, all users can write to all of their groups.

#![expect(clippy::disallowed_methods, reason = "real processes need real time")]

mod evidence;
mod findings;
mod groups;
mod nodes;
mod people;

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

use self::evidence::{Counts, EvidenceCollector, Listing, numbers_of};
use self::findings::Findings;
use self::groups::{Group, Kind};
use self::nodes::{Node, Nodes};
use self::people::{People, Surroundings};
use crate::groups::console::Answer;

/// The result of a run.
#[derive(Clone, Debug)]
pub(crate) struct Report {
    /// The number of injected faults of each kind.
    pub faults: Vec<(FaultKind, u64)>,
    /// How long the workload ran.
    pub elapsed: Duration,
    pub counts: Counts,
    /// The time from the last fault until all followers had the same messages.
    pub agreed: Option<Duration>,
    pub findings: Findings,
}

/// How long followers may take to converge after the last fault. The limit is long because a group's
/// followers can split into two disconnected sets, and a node may wait up to 375 s before it searches for
/// followers again.
pub(crate) const SETTLE_LIMIT: Duration = Duration::from_secs(400);
/// How long the nodes may take to discover each other at startup. Each node first has to generate a key that
/// solves the DHT's proof-of-work puzzle, which takes a while.
const START_TIMEOUT: Duration = Duration::from_secs(300);
const STEP: Duration = Duration::from_millis(500);
/// A limit for message lists that is higher than the number of messages in any run.
const ALL: usize = 1_000_000;
/// The file in the run's directory that lists all messages and when they were shown.
const MESSAGE_LOG: &str = "messages.log";
/// Mixed into the seed so that the workload and the faults use different random streams.
const PEOPLE_SEED: u64 = 0x4e2d_0001;

/// Runs the workload under faults. An error means that the run produced no result.
pub(crate) fn run(options: &Options, progress: &Progress<'_>) -> anyhow::Result<Report> {
    create_folder(&options.folder)?;
    let journal = Arc::new(Journal::create(&options.folder)?);
    let mut members = Members::new(options, &journal, Nodes::new(&options.folder))?;
    progress(Duration::ZERO, "starting the nodes");
    members.start_all()?;
    let groups = Arc::new(groups::groups(options.servers));
    let nodes = begin(&members, &groups)?;
    let ledger = Arc::new(EvidenceCollector::default());
    let shared = Surroundings {
        groups: Arc::clone(&groups),
        journal: Arc::clone(&journal),
        ledger: Arc::clone(&ledger),
    };
    let begun = Instant::now();
    let people = People::start(nodes.clone(), &shared, (Rng::new(options.seed ^ PEOPLE_SEED), options.rate))?;
    let plan = faults::plan(options.seed, options.servers, &options.kinds, options.duration);
    let faults = members.inject_all(&plan, &options.kinds, progress);
    let people = people.finish();
    let (faults, elapsed) = (faults?, begun.elapsed());
    people?;
    progress(options.duration, "all nodes are up again; waiting for them to converge");
    let (agreed, mut last) = settle(&members, &groups, &nodes, &journal)?;
    let mut refused = Vec::new();
    if agreed.is_some() {
        progress(options.duration, "each user writes once more");
        let refusals = on_each(nodes.len(), |member| people::write_to_all(&nodes[member], member, &shared));
        refused = refusals.into_iter().collect::<anyhow::Result<Vec<_>>>()?.concat();
        (_, last) = settle(&members, &groups, &nodes, &journal)?;
    }
    // Dropping `members` kills the nodes.
    drop((members, shared));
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

/// Waits until all users see each other, then creates the private groups.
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
        if begun.elapsed() > START_TIMEOUT {
            bail!("the nodes have not found each other within {} s: {seen:?}", START_TIMEOUT.as_secs());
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
        let invitation = invited.into_iter().next().context("expected one result")?;
        invitations.insert(
            group.name,
            invitation.with_context(|| format!("{} cannot create a private group", name_of(founder)))?,
        );
    }
    let invitations = Arc::new(invitations);
    Ok((0..hosts.count()).map(|member| of(member, &invitations)).collect())
}

/// Waits until all followers of each group list the same messages. Returns the time this took (`None` after a
/// timeout) and each follower's final list.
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
        // Back off, so that polling long lists does not starve the nodes.
        thread::sleep(STEP.max(asked.elapsed() * 3));
    }
}

/// Whether all followers of each group list the same messages in the same order.
fn is_same(lists: &[Listing]) -> bool {
    let mut groups = BTreeMap::new();
    lists.iter().all(|list| *groups.entry(list.group).or_insert(&list.messages) == &list.messages)
}
