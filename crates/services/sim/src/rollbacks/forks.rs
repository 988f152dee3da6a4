//! Checks that every outcome of a rollback is either safe or reported.
//!
//! The checker builds the tree of all entries that any member has committed, from the simulated disks. While
//! nothing committed is lost, the scenario's own checkers apply. After a loss they cannot hold, and these
//! properties replace them:
//! - No member replaces entries that it knows to be committed.
//! - After the last fault, every member either has the leader's history, or has stopped serving, and is named
//!   in its own report and in the leader's.
//!
//! A member knows what is committed from its memory and its snapshot. A loss is not reported if all members
//! that knew of the entries were rolled back, or crashed before their next snapshot.

use std::collections::BTreeMap;

use ovid_agent::health::ProblemKind;
use ovid_agent::{Agent, Entry, Index, LogStatus, Peer, Term};

use super::log_of;
use crate::{Contents, World};

pub(crate) const NAME: &str = "safe or reported";

#[derive(Default)]
pub(crate) struct Forks {
    /// The nodes of the trees, one tree for each log. All other numbers are positions in this list.
    commits: Vec<Commit>,
    roots: BTreeMap<String, usize>,
    /// The newest commit under each root.
    tips: BTreeMap<usize, usize>,
    /// The last commit of each running member.
    heads: BTreeMap<Peer, usize>,
    pub(crate) has_rolled_back: bool,
    has_lost: bool,
}

struct Commit {
    entry: Entry,
    /// The term of the first member that had committed the entry.
    committed_in: u64,
    root: usize,
    parent: usize,
    children: Vec<usize>,
}

impl Forks {
    /// Whether a rollback has made a log lose something that it had committed.
    pub(crate) fn has_lost(&self) -> bool {
        self.has_lost
    }

    pub(crate) fn check<A: Agent>(&mut self, world: &World<A>) -> Result<(), String> {
        for peer in &world.happened().crashed {
            self.heads.remove(peer);
        }
        for &peer in &world.happened().touched {
            let Some(disk) = world.written(peer).filter(|_| !world.has_failed(peer)) else { continue };
            let Some(status) = world.agent(peer).and_then(Agent::log_status) else { continue };
            let known = self.heads.get(&peer).copied();
            let Some(head) = known.or_else(|| Some(self.root(log_of(world, peer)?))) else { continue };
            let head = self.advance(head, &status, disk).map_err(|index| {
                format!("server {peer} has replaced its committed entry {index} with another history")
            })?;
            if self.commits[head].entry.index > Index(0) {
                self.heads.insert(peer, head);
            }
            self.has_lost |= self.has_rolled_back && self.is_unsafe(head, &status, disk);
        }
        Ok(())
    }

    /// Whether a member leads without a committed entry, or follows a deposed leader after a rollback.
    fn is_unsafe(&self, head: usize, status: &LogStatus, disk: &Contents) -> bool {
        let mut commit = &self.commits[self.tips[&self.commits[head].root]];
        if status.role != "leader" {
            return status.leader.is_some() && status.term < commit.committed_in && !disk.is_whole();
        }
        while commit.committed_in > status.term {
            commit = &self.commits[commit.parent];
        }
        let Entry { index, term, .. } = commit.entry;
        disk.applied().index < index && disk.term(index) != Some(term)
    }

    fn root(&mut self, log: String) -> usize {
        *self.roots.entry(log).or_insert_with(|| {
            let root = self.commits.len();
            let entry = Entry { index: Index(0), term: Term(0), record: bytes::Bytes::new() };
            self.commits.push(Commit { entry, committed_in: 0, root, parent: root, children: Vec::new() });
            self.tips.insert(root, root);
            root
        })
    }

    /// Follows a member's log up to its commit index. Fails if its snapshot does not descend from `head`.
    fn advance(&mut self, mut head: usize, status: &LogStatus, disk: &Contents) -> Result<usize, Index> {
        while self.commits[head].entry.index.0 < status.committed {
            let (index, root) = (self.commits[head].entry.index, self.commits[head].root);
            if let Some(entry) = disk.entry(Index(index.0 + 1)) {
                head = self.child(head, entry, status.term);
                continue;
            }
            let applied = disk.applied();
            let is_snapshot = |commit: &usize| {
                let Commit { entry, root: of, .. } = &self.commits[*commit];
                (*of, entry.index, entry.term) == (root, applied.index, applied.term)
            };
            let mut snapshots = (0..self.commits.len()).filter(is_snapshot).peekable();
            if applied.index <= index || snapshots.peek().is_none() {
                break;
            }
            head = snapshots.find(|snapshot| self.descends(*snapshot, head)).ok_or(index)?;
        }
        Ok(head)
    }

    fn child(&mut self, parent: usize, entry: &Entry, committed_in: u64) -> usize {
        let (Commit { children, root, .. }, new) = (&self.commits[parent], self.commits.len());
        if let Some(known) = children.iter().find(|child| self.commits[**child].entry == *entry) {
            return *known;
        }
        self.has_lost |= self.has_rolled_back && !children.is_empty();
        self.tips.insert(*root, new);
        self.commits.push(Commit {
            entry: entry.clone(),
            committed_in,
            root: *root,
            parent,
            children: Vec::new(),
        });
        self.commits[parent].children.push(new);
        new
    }

    fn descends(&self, mut commit: usize, ancestor: usize) -> bool {
        while self.commits[commit].entry.index > self.commits[ancestor].entry.index {
            commit = self.commits[commit].parent;
        }
        commit == ancestor
    }

    /// Checks the outcome of a loss, after all faults have healed. `empty` names the voters that are reported
    /// to have no data, and know no log ID.
    pub(crate) fn settled<A: Agent>(&self, world: &World<A>, empty: &[String]) -> Result<(), String> {
        // A founder whose log was abandoned is its only member.
        for members in self.logs(world).filter(|members| members.len() > 1 && !lacks_quorum(members, empty)) {
            let mut leaders = members.iter().filter(|(_, status)| status.role == "leader").peekable();
            leaders.peek().ok_or("a log has no leader, and its members report no cause")?;
            for leader in leaders {
                members.iter().try_for_each(|member| self.compare(leader, member))?;
            }
        }
        Ok(())
    }

    fn compare(
        &self,
        (leader, led): &(Peer, LogStatus),
        (peer, own): &(Peer, LogStatus),
    ) -> Result<(), String> {
        let tip = self.heads.get(leader).filter(|tip| self.commits[**tip].entry.term.0 == led.term);
        let tip = tip.ok_or_else(|| format!("the leader {leader} commits nothing"))?;
        // A follower knows only its own progress.
        let itself = own.members.iter().find(|member| member.stored.is_some()).map(|member| &member.name);
        let name = if own.role == "leader" { own.leader.as_ref() } else { itself };
        // A report also lists the servers of other histories, which need not be members.
        let is_member = led.members.iter().any(|it| Some(&it.name) == name && (it.votes || !it.differs()));
        let Some(name) = name.filter(|_| is_member || own.leader.is_some()) else { return Ok(()) };
        let is_named = |status: &LogStatus| {
            let mut problems =
                status.problems(name).into_iter().filter(|it| it.kind == ProblemKind::Divergence);
            problems.any(|it| it.text.starts_with(&format!("{name} has committed entries")))
        };
        let what = match self.heads.get(peer).is_none_or(|head| self.descends(*tip, *head)) {
            true if is_member && (own.leader != led.leader || own.role == "repairing") => {
                "has the leader's history, but does not follow it"
            }
            false if own.trouble.is_none() && !is_named(own) => {
                "has another history than the leader, but has not stopped"
            }
            false if !is_named(own) || !is_named(led) => "has lost entries that are not reported",
            _ => return Ok(()),
        };
        Err(format!("server {peer} {what}: it reports {:?}", own.problems(name)))
    }

    /// Whether a log has stopped, because a rollback came on top of other damage. Its members report that.
    pub(crate) fn explains_outage<A: Agent>(&self, world: &World<A>, empty: &[String]) -> bool {
        self.has_rolled_back && self.logs(world).any(|members| lacks_quorum(&members, empty))
    }

    /// The running members of each log.
    fn logs<A: Agent>(&self, world: &World<A>) -> impl Iterator<Item = Vec<(Peer, LogStatus)>> {
        self.roots.keys().map(|log| {
            let members = world.peers().filter(|peer| log_of(world, *peer).as_ref() == Some(log));
            members.filter_map(|peer| Some((peer, world.agent(peer)?.log_status()?))).collect()
        })
    }
}

/// Whether the `empty` voters and the members that report a repair or another history leave no majority.
fn lacks_quorum(members: &[(Peer, LogStatus)], empty: &[String]) -> bool {
    let is_unfit = |status: &&LogStatus| status.role == "repairing" || status.trouble.is_some();
    let statuses = || members.iter().map(|(_, status)| status);
    let unfit = statuses().filter(is_unfit).count();
    // A member that does not lead knows only its own progress.
    let own = || statuses().flat_map(|status| &status.members).filter(|member| member.stored.is_some());
    let is_empty = |name: &String| empty.contains(name) && own().all(|member| member.name != *name);
    let is_lost = |status: &LogStatus| {
        let voters = || status.members.iter().filter(|member| member.votes);
        let unfit = unfit + voters().filter(|voter| is_empty(&voter.name)).count();
        // A joint membership has two sets of voters, each of which may be small.
        2 * unfit >= voters().count() || status.changing && unfit > 1
    };
    statuses().all(|status| status.role != "leader") && statuses().any(is_lost)
}
