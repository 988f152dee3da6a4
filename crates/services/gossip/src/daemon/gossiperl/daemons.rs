//! The membership protocol of gossiperl, an older gossip daemon. It is used in overlays (clusters) that
//! include gossiperl daemons.
//!
//! **Problem.** Every two seconds, each daemon sends a digest (a heartbeat message) to another daemon, whose
//! ack lists the members that it has heard from. gossiperl accepts every ack without checking it. As a
//! result, stale information overwrites newer information, a forged ack adds members, and a fast clock hides
//! a failure.
//!
//! **State.** The members with their last heartbeat on the local clock, the unacknowledged digests, and other
//! daemons' subscriptions.
//!
//! **Invariants.**
//! - A daemon becomes a member only after it has acknowledged a digest sent to its address. Nobody can add
//!   nonexistent members, and a replayed packet cannot change an address.
//! - A heartbeat is accepted only if it is newer than the known heartbeat. Relaying a heartbeat never makes
//!   it newer, so daemons cannot keep a dead member alive among themselves.
//! - ovid daemons sign their packets. Once a daemon has sent a signed packet, unsigned packets in its name
//!   are ignored.
//! - A published message from another daemon is delivered once to local clients and is never relayed, because
//!   the publisher's daemon sends it directly to every daemon that has subscribers.
//!
//! Source: gossiperl 1.2 and its observed traffic. **Differences** that gossiperl daemons can see:
//! - Acks are split over several packets.
//! - Acks sent to gossiperl omit members without a recent heartbeat, because gossiperl would let such a stale
//!   entry overwrite its newer information.
//! - A long-silent member is probed before it is quarantined (gossiperl's term for suspected).
//! - Seeds (configured addresses to join through) that are not currently members are retried occasionally, so
//!   that a partition can heal.
//!
//! One protocol limitation remains: published messages have no timestamp, so a message can be replayed once
//! [`super::channel`] has forgotten its hash.

mod digests;
mod routes;

use std::net::SocketAddr;
use std::time::Duration;

use ovid_agent::rng::Rng;
use ovid_agent::sorted::{SortedMap, SortedSet};
use ovid_agent::time::Time;

use self::routes::Routes;
use super::channel::Received;
use super::cipher::{KeyId, Opened};
use super::clients::{LocalClients, Row, TEXT_BYTES_MAX};
use super::delivery::Deliveries;
use super::liveness::{Change, Checks, Liveness, State};
use super::message::{Digest, DigestExit, DigestSubscription, Message, Published};
use super::settings::seconds;

/// The other daemons of an overlay.
#[derive(Debug)]
pub(crate) struct Daemons {
    members: SortedMap<String, Daemon>,
    /// Unacknowledged digests, by id.
    unacknowledged: SortedMap<String, SentDigest>,
    routes: Routes,
    /// Addresses that turned out to be this daemon's own.
    own_addresses: SortedSet<SocketAddr>,
    rng: Rng,
    rounds: u64,
    round_at: Time,
    checks: Checks,
}

#[derive(Debug)]
struct Daemon {
    address: SocketAddr,
    liveness: Liveness,
    /// The latest heartbeat that the daemon itself sent, on its own clock.
    heartbeat: i64,
    /// The time at which the daemon was last heard from, in Unix seconds on the local clock. This value is
    /// relayed to other daemons.
    heard: i64,
    /// The newest key that the daemon has.
    key: KeyId,
    /// The overlay secret that the daemon last presented.
    secret: Option<String>,
    is_signing: bool,
    deliveries: Deliveries,
}

#[derive(Debug)]
struct SentDigest {
    to: SocketAddr,
    at: Time,
}

/// The purpose of a digest. ovid daemons read the purpose from the digest's id. gossiperl daemons are unaware
/// of it, and always reply with all members.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Purpose {
    /// Requests the receiver's member list.
    Members,
    /// Only checks that the receiver is alive.
    Alive,
}

/// A message's source address, the key that encrypted its packet, and whether the packet was signed.
#[derive(Clone, Copy, Debug)]
struct Sender {
    address: SocketAddr,
    key: KeyId,
    is_signed: bool,
}

const MEMBERS_MAX: usize = 5_000;
const UNACKNOWLEDGED_MAX: usize = 5_000;
/// How long to wait for an ack.
const ACK_TIMEOUT: Duration = Duration::from_secs(20);
/// The maximum number of long-silent members probed in one round.
const SILENT_PROBES_MAX: usize = 64;
/// The number of rounds between attempts to contact a seed that is not a member.
const SEED_ROUNDS: u64 = 5;
const OWN_ADDRESSES_MAX: usize = 64;
/// The maximum number of packets in an ack to a member. If the member list does not fit, each ack carries a
/// random subset of it.
const PACKETS_MAX: usize = 40;
/// The maximum number of packets in an ack to a daemon that is not yet a member.
const FIRST_PACKETS_MAX: usize = 3;

impl Daemons {
    pub(crate) fn new(now: Time, rng: Rng) -> Self {
        let mut checks = Checks::default();
        checks.start(now);
        Self {
            members: SortedMap::new(),
            unacknowledged: SortedMap::new(),
            routes: Routes::default(),
            own_addresses: SortedSet::new(),
            rng,
            rounds: 0,
            round_at: now,
            checks,
        }
    }

    pub(crate) fn deadline(&self) -> Option<Time> {
        self.checks.deadline().into_iter().chain([self.round_at]).min()
    }

    pub(crate) fn timeout(&mut self, now: Time, local: &mut LocalClients) {
        if let Some(pause) = self.checks.due(now) {
            self.check(now, pause, local);
        }
        if self.round_at <= now {
            self.round_at = now + seconds(local.channel.settings.gossip_round_every);
            self.round(now, local);
        }
    }

    pub(super) fn receive(
        &mut self,
        now: Time,
        from: SocketAddr,
        opened: Opened<Received>,
        local: &mut LocalClients,
    ) {
        let Opened { content: Received { message, hash }, key, is_signed } = opened;
        let sender = Sender { address: from, key, is_signed };
        if !self.is_authentic(&message, sender) {
            if local.channel.should_warn() {
                log::warn!("gossiperl: ignored an unsigned {} from {from}", message.kind());
            }
            return;
        }
        let message = match message {
            // Handle a published message before the duplicate check, because even a duplicate must be
            // acknowledged.
            Message::Published(message) => return self.published(now, sender, message, hash, local),
            message if local.channel.is_duplicate(hash) => {
                return log::trace!("gossiperl: ignored a repeated {} from {from}", message.kind());
            }
            message => message,
        };
        match message {
            Message::Digest(digest) => self.digest(now, sender, &digest, local),
            Message::DigestAck(ack) => self.acknowledged(now, sender, &ack, local),
            Message::DigestSubscriptions(digest) if self.unacknowledged.contains_key(&digest.reply_id) => {
                self.routes.merge(now, &digest, &local.channel);
            }
            Message::DigestForwardedAck(ack) if local.channel.is_secret(now, &ack.secret) => {
                if let Some(member) = self.members.get_mut(&ack.name) {
                    member.deliveries.acknowledge(&ack.reply_id);
                }
            }
            Message::DigestExit(exit) => self.exit(now, &exit, local),
            // The remaining types are exchanged only with local clients.
            message => log::debug!("gossiperl: ignored a {} from {from}", message.kind()),
        }
    }

    /// Sends a message to every daemon that has subscribers for its type.
    pub(crate) fn publish(&mut self, now: Time, message: &Published, local: &mut LocalClients) {
        let channel = &mut local.channel;
        for name in self.routes.subscribers(now, &message.kind, channel) {
            let Some(member) = self.members.get_mut(name) else {
                continue;
            };
            let sent = member.liveness.is_reachable().then_some(now);
            let lost = member.deliveries.push(message.clone(), sent);
            if lost > 0 && channel.should_warn() {
                log::warn!("gossiperl: the member {name} does not acknowledge its messages lost={lost}");
            }
            if sent.is_some() {
                let keys = member.keys(channel.keys.newest());
                channel.send_to_daemon(now, member.address, &keys, &Message::Published(message.clone()));
            }
        }
    }

    /// Tells the other daemons that this daemon is leaving.
    pub(crate) fn leave(&mut self, now: Time, local: &mut LocalClients) {
        let channel = &mut local.channel;
        for member in self.members.values().filter(|member| member.liveness.is_reachable()) {
            let exit = DigestExit {
                name: channel.settings.member_name.clone(),
                heartbeat: channel.unix_seconds(now),
                secret: member.secret.clone().unwrap_or_else(|| channel.settings.secret.clone()),
            };
            channel.send_to_daemon(now, member.address, &member.keys(channel.keys.newest()), &exit.into());
        }
    }

    /// The other daemons, as listed to clients.
    pub(crate) fn members(&self) -> Vec<Row> {
        let row = |(name, member): (&String, &Daemon)| Row {
            name: name.clone(),
            state: member.liveness.state,
            address: member.address,
            heartbeat: member.heard,
        };
        self.members.iter().map(row).collect()
    }

    /// The subscriptions that other daemons have announced.
    pub(crate) fn subscriptions(&self) -> Vec<DigestSubscription> {
        self.routes.shown()
    }

    /// Returns `false` for an unsigned message whose name or address belongs to a daemon that signs its
    /// packets. Only ovid daemons sign.
    fn is_authentic(&self, message: &Message, sender: Sender) -> bool {
        let name = match message {
            Message::Digest(digest) => &digest.name,
            Message::DigestAck(ack) => &ack.name,
            Message::DigestSubscriptions(digest) => &digest.name,
            Message::DigestForwardedAck(ack) => &ack.name,
            Message::DigestExit(exit) => &exit.name,
            _ => "",
        };
        let is_signing = |member: &Daemon| member.is_signing && member.liveness.state != State::Unreachable;
        let is_named = self.members.get(name).is_some_and(is_signing);
        let is_at = |member: &Daemon| member.address == sender.address && is_signing(member);
        sender.is_signed || !is_named && !self.members.values().any(is_at)
    }

    fn digest(&mut self, now: Time, sender: Sender, digest: &Digest, local: &mut LocalClients) {
        let from = sender.address;
        if digest.name == local.channel.settings.member_name {
            match self.unacknowledged.get(&digest.id) {
                // Multicast loops our own digests back to us.
                Some(unacknowledged) if unacknowledged.to.ip().is_multicast() => {}
                Some(unacknowledged) if self.own_addresses.len() < OWN_ADDRESSES_MAX => {
                    self.own_addresses.insert(unacknowledged.to);
                }
                Some(_) => {}
                None if !local.channel.should_warn() => {}
                None => {
                    log::warn!(
                        "gossiperl: the daemon at {from} has the same name as this daemon, {:?}",
                        digest.name
                    );
                }
            }
            return;
        }
        let port = u16::try_from(digest.port).ok().filter(|port| *port > 0);
        let Some(port) = port.filter(|_| local.channel.is_secret(now, &digest.secret)) else {
            if local.channel.should_warn() {
                log::warn!("gossiperl: ignored a digest from {from} with a wrong secret or port");
            }
            return;
        };
        let to = SocketAddr::new(from.ip(), port);
        if let Some(member) = self.members.get_mut(&digest.name)
            && member.address == from
            && member.heartbeat <= digest.heartbeat
        {
            member.heartbeat = digest.heartbeat;
            member.secret = Some(digest.secret.clone());
            member.heard = local.channel.unix_seconds(now);
            (member.key, member.is_signing) = (sender.key, sender.is_signed);
            if let Some(change) = member.liveness.hear(now, now, &local.channel.settings) {
                local.changed(now, &digest.name, change);
            }
            return self.send_ack(now, to, sender, digest, PACKETS_MAX, local);
        }
        // The digest is from a new daemon, or from a known daemon at a new address, or it is a replay. Send a
        // short ack, and verify the sender with a digest of our own.
        self.send_ack(now, to, sender, digest, FIRST_PACKETS_MAX, local);
        self.send_digest(now, to, Some(&digest.secret), Purpose::Alive, local);
    }

    fn exit(&mut self, now: Time, exit: &DigestExit, local: &mut LocalClients) {
        let is_newest = |member: &Daemon| member.heartbeat <= exit.heartbeat;
        let is_known = self.members.get(&exit.name).is_some_and(is_newest);
        if is_known && local.channel.is_secret(now, &exit.secret) {
            self.members.remove(&exit.name);
            local.changed(now, &exit.name, Change::Out);
        }
    }

    /// Times out silent members and retransmits unacknowledged messages. `pause` is how long this daemon was
    /// itself stalled.
    fn check(&mut self, now: Time, pause: Duration, local: &mut LocalClients) {
        let mut changes = Vec::new();
        for (name, member) in &mut self.members {
            member.liveness.excuse(pause);
            let channel = &mut local.channel;
            if let Some(change) = member.liveness.check(now, &channel.settings) {
                changes.push((name.clone(), change));
            }
            if member.liveness.is_reachable() && !member.deliveries.is_empty() {
                let keys = member.keys(channel.keys.newest());
                for message in member.deliveries.due(now, &channel.settings) {
                    channel.send_to_daemon(now, member.address, &keys, &Message::Published(message));
                }
            }
        }
        for (name, change) in changes {
            local.changed(now, &name, change);
            if change == Change::Drop {
                self.members.remove(&name);
                local.changed(now, &name, Change::Out);
            }
        }
        self.unacknowledged.retain(|_, unacknowledged| now.since(unacknowledged.at) < ACK_TIMEOUT);
        self.routes.expire(now, &local.channel);
    }

    /// Runs one gossip round.
    fn round(&mut self, now: Time, local: &mut LocalClients) {
        self.rounds += 1;
        if let Some(group) = local.channel.settings.group() {
            return self.send_digest(now, group, None, Purpose::Members, local);
        }
        let quarantine = seconds(local.channel.settings.quarantine_after);
        let (reachable, away): (Vec<&Daemon>, Vec<&Daemon>) =
            self.members.values().partition(|member| member.liveness.is_reachable());
        let known: SortedSet<SocketAddr> = reachable.iter().map(|member| member.address).collect();
        let mut seeds = local.channel.settings.seeds();
        seeds.retain(|seed| !known.contains(seed) && !self.own_addresses.contains(seed));

        let mut to = SortedSet::new();
        to.extend(self.rng.pick(&reachable).map(|member| member.address));
        to.extend(self.rng.pick(&away).map(|member| member.address));
        if reachable.is_empty() || self.rounds.is_multiple_of(SEED_ROUNDS) {
            to.extend(self.rng.pick(&seeds).copied());
        }
        // Probe members that nobody has heard from recently, before they are quarantined.
        let is_silent = |member: &&&Daemon| now.since(member.liveness.heard) > quarantine / 5 * 3;
        let silent = reachable.iter().filter(is_silent).map(|member| member.address);
        let silent: Vec<_> = silent.filter(|address| !to.contains(address)).take(SILENT_PROBES_MAX).collect();
        for address in to {
            self.send_digest(now, address, None, Purpose::Members, local);
        }
        for address in silent {
            self.send_digest(now, address, None, Purpose::Alive, local);
        }
    }
}

impl Daemon {
    /// The keys with which to encrypt packets for a daemon: our newest key, and also the daemon's older key
    /// until it has switched to the newest.
    fn keys(&self, newest: KeyId) -> Vec<KeyId> {
        if self.key == newest { vec![newest] } else { vec![newest, self.key] }
    }
}

/// Whether `name` is a valid daemon name.
fn is_name(name: &str) -> bool {
    !name.is_empty() && name.len() <= TEXT_BYTES_MAX
}
