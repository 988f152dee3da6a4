//! What a front (the proxy between clients and a service's shards) knows about the shards: their leaders and
//! the progress of key migration.

use std::time::Duration;

use ovid_agent::time::Time;
use ovid_agent::{AgentBytes, Outbox, Peer, Port};

use super::{Front, route};
use crate::shard::{Control, Progress};

/// One shard, as a front sees it.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct ShardView {
    pub(super) members: u32,
    /// The zero-based index of the member that receives requests while the leader is unknown.
    pub(super) current: u32,
    pub(super) leader: Option<Peer>,
    /// Incremented whenever the front switches to another member.
    pub(super) generation: u64,
    progress: Option<Progress>,
    /// The member that sent the last parcel (a batch of migrating keys). Receipts, which acknowledge parcels,
    /// go to this member even if it seems to have failed. Requests for the migrating keys keep failing until
    /// the receipts arrive, which can make a healthy member look dead.
    sender: Option<Peer>,
}

impl Front {
    /// Sends a message to the shard's leader. If the leader is unknown, any member will do, because members
    /// forward proposals.
    pub(super) fn send(&self, port: Port, shard: usize, message: AgentBytes, out: &mut Outbox<AgentBytes>) {
        match self.shards.get(shard) {
            Some(ShardView { leader: Some(leader), .. }) => out.send((*leader, port), message),
            Some(view) => out.send(route(port, shard, view.current), message),
            None => {}
        }
    }

    /// Fails over to the shard's next member, and schedules a probe to find the leader.
    pub(super) fn suspect(&mut self, now: Time, shard: usize) {
        let view = &mut self.shards[shard];
        (view.leader, view.current) = (None, (view.current + 1) % view.members.max(1));
        view.generation += 1;
        self.probe_at.get_or_insert(now);
    }

    /// Requests the status of each shard whose leader is unknown. While a migration is pending, requests the
    /// status of all shards.
    pub(super) fn probe(&mut self, now: Time, out: &mut Outbox<AgentBytes>) {
        let grows = self.active_shards < self.shard_count();
        self.probe_at = None;
        for (shard, view) in self.shards.iter().enumerate().filter(|(_, view)| grows || view.leader.is_none())
        {
            self.probe_at = Some(now + PROBE_INTERVAL);
            for member in 0..view.members {
                out.send(route(self.own_port(), shard, member), Control::Probe.to_bytes());
            }
        }
    }

    /// Handles a control message from a shard. `bytes` is its original encoding, for forwarding.
    pub(super) fn on_control(
        &mut self,
        now: Time,
        from: Peer,
        control: &Control,
        bytes: AgentBytes,
        out: &mut Outbox<AgentBytes>,
    ) {
        match *control {
            Control::Status { shard, leads, progress } if shard < self.shard_count() => {
                self.on_leadership(now, shard as usize, from, leads, out);
                self.on_progress(shard as usize, progress, out);
            }
            Control::Moved { call, key, shard } => self.redirect(call, key, shard as usize, out),
            Control::Parcel(ref parcel) if parcel.source < self.shard_count() => {
                self.shards[parcel.source as usize].sender = Some(from);
                self.send(self.own_port(), parcel.target as usize, bytes, out);
            }
            Control::Receipt { source, .. } => {
                if let Some(sender) = self.shards.get(source as usize).and_then(|view| view.sender) {
                    out.send((sender, self.own_port()), bytes);
                }
            }
            _ => self.counts.dropped += 1,
        }
    }

    pub(super) fn on_leadership(
        &mut self,
        now: Time,
        shard: usize,
        member: Peer,
        leads: bool,
        out: &mut Outbox<AgentBytes>,
    ) {
        let view = &mut self.shards[shard];
        match (view.leader == Some(member), leads) {
            (true, false) => self.suspect(now, shard),
            (false, true) => {
                view.leader = Some(member);
                view.generation += 1;
                // Resend the pending requests to the new leader now, instead of waiting for the clients to
                // retry.
                let is_recent = |since: Time| now.since(since) < ABANDON_TIMEOUT;
                for call in self.calls.iter_mut().filter(|call| call.shard == shard && is_recent(call.since))
                {
                    call.generation = view.generation;
                    out.send((member, call.port), call.message.clone());
                }
            }
            _ => {}
        }
    }

    /// Stores a shard's migration progress, and tells the shard to begin the next migration if one is due.
    fn on_progress(&mut self, shard: usize, progress: Progress, out: &mut Outbox<AgentBytes>) {
        self.shards[shard].progress = self.shards[shard].progress.max(Some(progress));
        let Some(latest) = self.shards.iter().filter_map(|view| view.progress).max() else { return };
        let finished = Some(Progress { finished: true, ..latest });
        let sources = self.shards.get(..latest.from as usize);
        let is_over = sources.is_some_and(|sources| sources.iter().all(|view| view.progress == finished));
        self.active_shards = self.active_shards.max(if is_over { latest.to } else { latest.from });
        // Keys are unavailable while they migrate, so start a migration only if the target shards are
        // running.
        let may_grow = shard == 0 && self.shards.iter().all(|view| view.leader.is_some());
        let to = if self.active_shards >= latest.to && may_grow { self.shard_count() } else { latest.to };
        if shard < self.active_shards as usize && progress.may_begin(self.active_shards, to) {
            self.send(
                self.own_port(),
                shard,
                Control::Begin { from: self.active_shards, to }.to_bytes(),
                out,
            );
        }
    }
}

pub(super) const PROBE_INTERVAL: Duration = Duration::from_millis(200);
/// A request counts as abandoned if its client has not retried it for this long.
const ABANDON_TIMEOUT: Duration = Duration::from_secs(3);
