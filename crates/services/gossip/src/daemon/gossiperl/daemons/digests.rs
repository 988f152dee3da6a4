//! Digests (gossiperl's heartbeat messages) and their acks, through which daemons discover each other.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use ovid_agent::time::Time;

use super::{Daemon, Daemons, MEMBERS_MAX, Purpose, Sender, SentDigest, UNACKNOWLEDGED_MAX, is_name};
use crate::daemon::gossiperl::channel::{MessageHash, parts};
use crate::daemon::gossiperl::clients::{Happened, LocalClients, is_client};
use crate::daemon::gossiperl::delivery::Deliveries;
use crate::daemon::gossiperl::liveness::{Change, Liveness};
use crate::daemon::gossiperl::message::{
    Digest, DigestAck, DigestForwardedAck, DigestMember, DigestSubscriptions, Published,
};
use crate::daemon::gossiperl::settings::seconds;

/// The maximum packet size, which is small enough to avoid IP fragmentation.
const PACKET_BYTES_MAX: usize = 1_400;
/// The id prefix of digests sent for [`Purpose::Alive`].
const BRIEF: &str = "brief-";
/// An ack may list unknown members, which are probed to verify that they exist. This is the maximum number of
/// such probes per ack.
const UNKNOWN_PROBES_MAX: usize = 64;
/// How soon the next round runs after a new member is discovered.
const EAGER_ROUND_AFTER: Duration = Duration::from_millis(250);
/// The retry interval for probing an unknown member.
const UNKNOWN_PROBE_INTERVAL: Duration = Duration::from_secs(3);

impl Daemons {
    /// Sends a digest. Pass `secret` if the receiver is known to accept that particular secret.
    pub(super) fn send_digest(
        &mut self,
        now: Time,
        to: SocketAddr,
        secret: Option<&str>,
        purpose: Purpose,
        local: &mut LocalClients,
    ) {
        if self.unacknowledged.len() >= UNACKNOWLEDGED_MAX || is_client(to.ip()) {
            return;
        }
        let channel = &mut local.channel;
        let member = self.members.values().find(|member| member.address == to);
        let keys = match member {
            Some(member) => member.keys(channel.keys.newest()),
            None => channel.keys.valid(now),
        };
        let secret = secret.or_else(|| member.and_then(|member| member.secret.as_deref()));
        let secret =
            secret.filter(|secret| channel.is_secret(now, secret)).unwrap_or(&channel.settings.secret);
        let sort = if purpose == Purpose::Alive { BRIEF } else { "" };
        let digest = Digest {
            name: channel.settings.member_name.clone(),
            port: channel.settings.port.into(),
            heartbeat: channel.unix_seconds(now),
            secret: secret.to_owned(),
            id: format!("{sort}{}", channel.nonces.uuid()),
        };
        self.unacknowledged.insert(digest.id.clone(), SentDigest { to, at: now });
        channel.send_to_daemon(now, to, &keys, &digest.into());
    }

    /// Replies to a digest with the members and subscriptions.
    pub(super) fn send_ack(
        &mut self,
        now: Time,
        to: SocketAddr,
        sender: Sender,
        digest: &Digest,
        packets_max: usize,
        local: &mut LocalClients,
    ) {
        let Digest { name: requester, id: reply_id, .. } = digest;
        if !is_name(requester) || !is_name(reply_id) {
            return;
        }
        let channel = &local.channel;
        let heartbeat = channel.unix_seconds(now);
        let name = channel.settings.member_name.clone();
        let own = DigestMember {
            name: name.clone(),
            ip: channel.settings.ip.to_string(),
            port: channel.settings.port.into(),
            heartbeat,
        };
        let (mut others, mut subscriptions) = (Vec::new(), Vec::new());
        if !reply_id.starts_with(BRIEF) {
            others = self.known_to(now, requester, sender, local);
            self.rng.shuffle(&mut others);
            subscriptions = self.routes.shared(now, requester, local);
        }
        let member = self.members.get(requester).filter(|member| member.address == to);
        let keys = match member {
            Some(member) => member.keys(local.channel.keys.newest()),
            None => local.channel.keys.valid(now),
        };
        let overhead = 48 + name.len() + reply_id.len();
        let members = [own].into_iter().chain(others).collect();
        for membership in parts(members, PACKET_BYTES_MAX, overhead).into_iter().take(packets_max) {
            let ack = DigestAck { name: name.clone(), heartbeat, reply_id: reply_id.to_owned(), membership };
            local.channel.send_to_daemon(now, to, &keys, &ack.into());
        }
        if subscriptions.is_empty() {
            return;
        }
        for subscriptions in parts(subscriptions, PACKET_BYTES_MAX, overhead).into_iter().take(packets_max) {
            let (name, reply_id) = (name.clone(), reply_id.to_owned());
            let digest = DigestSubscriptions { name, heartbeat, reply_id, subscriptions };
            local.channel.send_to_daemon(now, to, &keys, &digest.into());
        }
    }

    /// The members to list in an ack.
    fn known_to(
        &self,
        now: Time,
        requester: &str,
        sender: Sender,
        local: &LocalClients,
    ) -> Vec<DigestMember> {
        // gossiperl adopts every heartbeat that it receives, even if it already has a newer one, so send it
        // only recent heartbeats.
        let lately = seconds(local.channel.settings.quarantine_after) / 2;
        let is_known = |(name, member): &(&String, &Daemon)| {
            let is_fresh = sender.is_signed || now.since(member.liveness.heard) < lately;
            *name != requester && member.liveness.is_reachable() && is_fresh
        };
        let entry = |(name, member): (&String, &Daemon)| DigestMember {
            name: name.clone(),
            ip: member.address.ip().to_string(),
            port: member.address.port().into(),
            heartbeat: member.heard,
        };
        self.members.iter().filter(is_known).map(entry).collect()
    }

    /// Handles the ack for a digest.
    pub(super) fn acknowledged(
        &mut self,
        now: Time,
        sender: Sender,
        ack: &DigestAck,
        local: &mut LocalClients,
    ) {
        if !self.unacknowledged.contains_key(&ack.reply_id) {
            return log::debug!("gossiperl: ignored an unsolicited ack from {}", sender.address);
        }
        if ack.name == local.channel.settings.member_name || !is_name(&ack.name) {
            return;
        }
        self.confirm(now, sender, ack, local);
        let mut unknown_probes = 0;
        for member in &ack.membership {
            if member.name != ack.name && member.name != local.channel.settings.member_name {
                self.hear(now, sender, ack.heartbeat, member, &mut unknown_probes, local);
            }
        }
    }

    /// Handles a message published by another daemon's client.
    pub(super) fn published(
        &mut self,
        now: Time,
        sender: Sender,
        message: Published,
        hash: MessageHash,
        local: &mut LocalClients,
    ) {
        let publisher = self.members.iter().find(|(_, member)| member.address == sender.address);
        let Some((name, member)) = publisher else {
            // Dropping the message is safe: the sender will retransmit it, and may have become a member by
            // then.
            return log::debug!(
                "gossiperl: ignored a message from {}, which is not a member",
                sender.address
            );
        };
        let channel = &mut local.channel;
        let ack = DigestForwardedAck {
            name: channel.settings.member_name.clone(),
            reply_id: message.id.clone(),
            secret: member.secret.clone().unwrap_or_else(|| channel.settings.secret.clone()),
        };
        channel.send_to_daemon(now, sender.address, &[sender.key], &ack.into());
        if !channel.is_duplicate(hash) {
            local.deliver(now, &message, None);
            local.push_happened(Happened::Published { by: name.clone(), message });
        }
    }

    /// Notes that a daemon has acknowledged a digest, which confirms that the daemon is alive at the ack's
    /// source address.
    fn confirm(&mut self, now: Time, sender: Sender, ack: &DigestAck, local: &mut LocalClients) {
        let Sender { address, key, is_signed } = sender;
        // A daemon that restarted at this address may have a new name. Remove the entry with the old name,
        // which will not be used again.
        let is_former = |(name, member): &(&String, &Daemon)| member.address == address && **name != ack.name;
        let former: Vec<String> =
            self.members.iter().filter(is_former).map(|(name, _)| name.clone()).collect();
        for name in former {
            self.members.remove(&name);
            local.changed(now, &name, Change::Out);
        }
        let heard = local.channel.unix_seconds(now);
        if let Some(member) = self.members.get_mut(&ack.name) {
            (member.address, member.key, member.is_signing) = (address, key, is_signed);
            // Overwrite unconditionally, because the daemon's clock may have been set back.
            member.heartbeat = ack.heartbeat;
            member.heard = heard;
            if let Some(change) = member.liveness.hear(now, now, &local.channel.settings) {
                local.changed(now, &ack.name, change);
            }
            return;
        }
        if self.members.len() >= MEMBERS_MAX {
            return log::warn!("gossiperl: too many members, ignored {:?}", ack.name);
        }
        let member = Daemon {
            address,
            liveness: Liveness::new(now),
            heartbeat: ack.heartbeat,
            heard,
            key,
            secret: None,
            is_signing: is_signed,
            deliveries: Deliveries::default(),
        };
        self.members.insert(ack.name.clone(), member);
        // A new member may know more members, so run the next round early.
        self.round_at = self.round_at.min(now + EAGER_ROUND_AFTER);
        local.changed(now, &ack.name, Change::In);
    }

    /// Applies one entry of another daemon's member list. `clock` is that daemon's time when it sent the
    /// list.
    fn hear(
        &mut self,
        now: Time,
        sender: Sender,
        clock: i64,
        entry: &DigestMember,
        unknown_probes: &mut usize,
        local: &mut LocalClients,
    ) {
        let channel = &local.channel;
        let heard = channel.to_local_heartbeat(now, clock, entry.heartbeat);
        let age = channel.unix_seconds(now).saturating_sub(heard);
        let age = Duration::from_secs(u64::try_from(age).unwrap_or(0));
        let (ip, port) = (entry.ip.parse::<IpAddr>(), u16::try_from(entry.port));
        let (Ok(ip), Ok(port)) = (ip, port) else {
            return;
        };
        if age >= seconds(local.channel.settings.quarantine_after) || port == 0 || !is_name(&entry.name) {
            return;
        }
        let ip = if ip.is_unspecified() { sender.address.ip() } else { ip };
        let address = SocketAddr::new(ip, port);
        if let Some(member) = self.members.get_mut(&entry.name) {
            if heard <= member.heard {
                return;
            }
            member.heard = heard;
            if let Some(change) = member.liveness.hear(now, now - age, &local.channel.settings) {
                local.changed(now, &entry.name, change);
            }
            return;
        }
        let was_probed = self.unacknowledged.values().any(|unacknowledged| {
            unacknowledged.to == address && now.since(unacknowledged.at) < UNKNOWN_PROBE_INTERVAL
        });
        if *unknown_probes < UNKNOWN_PROBES_MAX && !was_probed && !self.own_addresses.contains(&address) {
            *unknown_probes += 1;
            self.send_digest(now, address, None, Purpose::Alive, local);
        }
    }
}
