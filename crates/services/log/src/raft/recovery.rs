//! Crash recovery: examines the disk at startup, and repairs whatever can be repaired without other members.

use ovid_agent::{Index, Recovered, Term, Write, unknown_data};

use super::disk::{Disk, HardState};
use super::log::Log;
use super::membership::{Membership, Memberships};
use super::message::Founding;
use super::rows::Meta;
use super::{Phase, Raft};
use crate::replicated::JETSTREAM_STATE;

/// The steps to take before the member participates in the log.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct RecoveryPlan {
    /// Truncate the log from this entry on.
    truncate_from: Option<Index>,
    /// Compact the log up to this entry, which the snapshot covers.
    compact_upto: Option<Index>,
    /// Restore the service from its snapshot.
    restore_service: bool,
    /// Write the hard state (term, vote and membership), which has changed.
    persist: bool,
    /// Whether the disk was used before.
    is_old: bool,
}

impl Raft {
    pub(super) fn recover(&mut self, recovered: &Recovered) {
        if self.phase != Phase::New {
            return;
        }
        self.phase = match self.examine(recovered) {
            Ok(plan) => Phase::Recovered(plan),
            Err(what) => Phase::Failed(what),
        };
    }

    fn examine(&mut self, recovered: &Recovered) -> Result<RecoveryPlan, String> {
        if recovered.state.as_deref() == Some(JETSTREAM_STATE) {
            return Err(
                "its folder has a log on JetStream, but its \"log\" setting has no \"jetstream\" key"
                    .to_owned(),
            );
        }
        let applied = &recovered.applied;
        let mut plan = RecoveryPlan { restore_service: applied.index > Index(0), ..RecoveryPlan::default() };
        let mut meta_members = None;
        if plan.restore_service {
            let meta = Meta::decode(&applied.meta)
                .map_err(|error| unknown_data::error(format_args!("the snapshot on the disk ({error})")))?;
            meta_members = Some((meta.members_index, meta.members.clone()));
            (self.committed, self.applying.applied) = (applied.index, applied.index);
            self.follower.agreed = self.agreed_in_advance();
            self.restore_meta(meta, applied.term);
        }
        self.examine_log(recovered, &mut plan)?;
        self.applying.recovered = self.log.last();
        // The storage layer has verified the checksum. So if the hard state cannot be decoded, its format is
        // unknown, and it must not be treated as damaged.
        let state = recovered.state.as_ref().map(HardState::decode).transpose();
        let state =
            state.map_err(|error| unknown_data::error(format_args!("the term and vote ({error})")))?;
        let state_lost = state.is_none() && recovered.state_lost;
        let state = state.unwrap_or_default();
        // The hard state may be stale or lost, so start from the last term in the snapshot or the log.
        self.term = applied.term.max(recovered.terms.last().map_or(Term(0), |(_, term)| *term));
        self.restore_term_and_vote(&state);
        // If the hard state is lost and the disk is otherwise empty, this member cannot tell whether the log
        // has been bootstrapped. It learns that from the other members.
        let is_old = recovered.last > Index(0)
            || recovered.state.is_some()
            || plan.restore_service
            || recovered.suspect;
        self.identity.own = state.founding.unwrap_or(Founding { begun: is_old, ..Founding::default() });
        self.losses.folder.clone_from(&recovered.loss);
        self.examine_members(&state.members, meta_members, &mut plan);
        plan.is_old = is_old && !self.identity.is_waiting();
        if recovered.suspect {
            // Truncating after the last entry tells the store that its unreadable tail has been handled.
            plan.truncate_from.get_or_insert(Index(recovered.last.0 + 1));
        }
        let is_damaged = plan.truncate_from.is_some() || state_lost || state.repairing;
        if is_damaged && self.rules.damage_is_repaired && !self.identity.is_waiting() {
            self.begin_repair(state_lost || recovered.suspect, recovered.first.0 > applied.index.0 + 1);
            plan.persist = true;
        }
        Ok(plan)
    }

    fn examine_log(&mut self, recovered: &Recovered, plan: &mut RecoveryPlan) -> Result<(), String> {
        let (first, last, applied) = (recovered.first, recovered.last, &recovered.applied);
        let cache_bytes_max = self.options.cache_bytes_max;
        let is_empty = last < first || last == Index(0);
        if is_empty {
            self.log = Log::new(applied.index, applied.term, cache_bytes_max);
            self.disk = Disk::new(applied.index);
            return Ok(());
        }
        if last < applied.index {
            return Err(format!(
                "the snapshot covers the log up to entry {}, but the log ends at entry {last}",
                applied.index
            ));
        }
        let Some(&(begin, first_term)) = recovered.terms.first() else {
            // The whole log is damaged.
            plan.truncate_from = Some(first.max(Index(applied.index.0 + 1)));
            plan.compact_upto = (applied.index >= first).then_some(applied.index);
            self.log = Log::new(applied.index, applied.term, cache_bytes_max);
            self.disk = Disk::new(applied.index);
            return Ok(());
        };
        let before = Index(first.0.saturating_sub(1));
        if before > applied.index {
            // There is a gap between the snapshot and the log, so the whole log must come from other members.
            plan.truncate_from = Some(first);
            self.log = Log::new(applied.index, applied.term, cache_bytes_max);
            self.disk = Disk::new(applied.index);
            return Ok(());
        }
        let mut runs = recovered.terms.clone();
        if before == applied.index {
            runs.insert(0, (before, applied.term));
        } else if before == Index(0) {
            runs.insert(0, (before, Term(0)));
        } else {
            // The term of the entry before the first one is unknown. So the first entry itself becomes the
            // log's base (the position before the first readable entry), and only its term is used.
            runs[0] = (begin.max(first), first_term);
        }
        self.log = Log::recovered(runs, last, cache_bytes_max);
        self.disk = Disk::new(last);
        self.examine_damage(recovered, plan);
        Ok(())
    }

    fn examine_damage(&mut self, recovered: &Recovered, plan: &mut RecoveryPlan) {
        let applied = recovered.applied.index;
        if recovered.damaged.iter().any(|(first, last)| *first <= applied && *last > applied) {
            // The damage includes the snapshot's last entry and extends beyond it. Restart the log at that
            // entry, the only one whose term is known for certain.
            self.log = Log::new(applied, recovered.applied.term, self.options.cache_bytes_max);
            self.disk = Disk::new(applied);
            (plan.truncate_from, plan.compact_upto) = (Some(Index(applied.0 + 1)), Some(applied));
            return;
        }
        let in_rows = recovered.damaged.iter().map(|(_, last)| *last).filter(|last| *last <= applied).max();
        if let Some(upto) = in_rows {
            self.log.compact(upto);
            plan.compact_upto = Some(upto);
        }
        let lost = recovered.damaged.iter().filter(|(_, last)| *last > applied);
        if let Some(first) = lost.map(|(first, _)| (*first).max(Index(applied.0 + 1))).min() {
            self.log.truncate(first);
            self.disk.truncate(first);
            plan.truncate_from = Some(first);
        }
    }

    /// Restores the membership history, dropping any membership beyond the end of the log.
    fn examine_members(
        &mut self,
        kept: &[(Index, Membership)],
        with_rows: Option<(Index, Membership)>,
        plan: &mut RecoveryPlan,
    ) {
        let from_rows = with_rows.as_ref().map_or(Index(0), |(index, _)| *index);
        let mut known: Vec<(Index, Membership)> = with_rows.into_iter().collect();
        let newer = kept.iter().filter(|(index, _)| *index > from_rows || known.is_empty());
        let newer: Vec<(Index, Membership)> = newer.cloned().collect();
        known.extend(newer);
        if let Some(mut members) = Memberships::from_history(known) {
            let behind = Index(self.log.last().0 + 1);
            plan.persist |= members.truncate(behind);
            members.commit(self.committed);
            self.members = members;
        }
    }

    /// Starts the member by executing the recovery plan.
    pub(super) fn start(&mut self) {
        let plan = match std::mem::replace(&mut self.phase, Phase::Running) {
            Phase::Recovered(plan) => plan,
            Phase::New => RecoveryPlan::default(),
            failed => {
                self.phase = failed;
                return;
            }
        };
        if self.identity.is_waiting() {
            return self.wait_for_log();
        }
        if plan.persist {
            // Persist the repair flag before truncating. Otherwise, after a crash between the two writes, the
            // member would not know that its log was shortened because of damage.
            self.persist();
        }
        if let Some(from) = plan.truncate_from {
            self.write(Write::Truncate { from });
        }
        if let Some(upto) = plan.compact_upto {
            self.write(Write::Compact { upto });
        }
        if plan.restore_service {
            self.restore(self.applying.applied);
        }
        if plan.is_old {
            self.honour_lease_at_start(self.now);
        }
        self.set_election_timer();
        let members = self.members.latest();
        if members.voters.len() == 1 && members.has_quorum(|id| id == self.id) {
            // A sole voter can elect itself at once, without waiting to hear from a leader.
            self.election.deadline = Some(self.now);
        }
        self.greet_all();
        self.request_repair();
    }
}
