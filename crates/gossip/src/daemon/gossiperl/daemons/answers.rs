//! Digests and their acks, through which daemons discover each other.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use ovid_agent::time::Time;

use super::{ASKED_MAX, Asked, Daemon, Daemons, MEMBERS_MAX, Question, Sender, is_name};
use crate::daemon::gossiperl::channel::{Mark, parts};
use crate::daemon::gossiperl::clients::{Happened, LocalClients, is_client};
use crate::daemon::gossiperl::delivery::Deliveries;
use crate::daemon::gossiperl::liveness::{Change, Liveness};
use crate::daemon::gossiperl::message::{
    Digest, DigestAck, DigestForwardedAck, DigestMember, DigestSubscriptions, Published,
};
use crate::daemon::gossiperl::settings::seconds;

/// Small enough to avoid IP fragmentation.
const PACKET_BYTES_MAX: usize = 1_400;
/// The id prefix of digests sent for [`Question::Alive`].
const BRIEF: &str = "brief-";
/// The maximum number of unknown members from one ack that are probed to verify that they exist.
const STRANGERS_MAX: usize = 64;
/// The delay until the next round after a new member is discovered.
const EAGER_ROUND_AFTER: Duration = Duration::from_millis(250);
/// The retry interval for probing an unknown member.
const STRANGER_EVERY: Duration = Duration::from_secs(3);

impl Daemons {
    /// Sends a digest. Pass `secret` if the receiver is known to accept that particular secret.
    pub(super) fn ask(
        &mut self,
        now: Time,
        to: SocketAddr,
        secret: Option<&str>,
        question: Question,
        local: &mut LocalClients,
    ) {
        if self.asked.len() >= ASKED_MAX || is_client(to.ip()) {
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
        let sort = if question == Question::Alive { BRIEF } else { "" };
        let digest = Digest {
            name: channel.settings.member_name.clone(),
            port: channel.settings.port.into(),
            heartbeat: channel.unix_seconds(now),
            secret: secret.to_owned(),
            id: format!("{sort}{}", channel.nonces.uuid()),
        };
        self.asked.insert(digest.id.clone(), Asked { to, at: now });
        channel.send_to_daemon(now, to, &keys, &digest.into());
    }

    /// Replies to a digest with the members and subscriptions.
    pub(super) fn answer(
        &mut self,
        now: Time,
        to: SocketAddr,
        sender: Sender,
        digest: &Digest,
        packets_max: usize,
        local: &mut LocalClients,
    ) {
        let Digest { name: asker, id: reply_id, .. } = digest;
        if !is_name(asker) || !is_name(reply_id) {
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
            others = self.known_to(now, asker, sender, local);
            self.rng.shuffle(&mut others);
            subscriptions = self.routes.shared(now, asker, local);
        }
        let member = self.members.get(asker).filter(|member| member.address == to);
        let keys = match member {
            Some(member) => member.keys(local.channel.keys.newest()),
            None => local.channel.keys.valid(now),
        };
        let beside = 48 + name.len() + reply_id.len();
        let members = [own].into_iter().chain(others).collect();
        for membership in parts(members, PACKET_BYTES_MAX, beside).into_iter().take(packets_max) {
            let ack = DigestAck { name: name.clone(), heartbeat, reply_id: reply_id.to_owned(), membership };
            local.channel.send_to_daemon(now, to, &keys, &ack.into());
        }
        if subscriptions.is_empty() {
            return;
        }
        for subscriptions in parts(subscriptions, PACKET_BYTES_MAX, beside).into_iter().take(packets_max) {
            let (name, reply_id) = (name.clone(), reply_id.to_owned());
            let digest = DigestSubscriptions { name, heartbeat, reply_id, subscriptions };
            local.channel.send_to_daemon(now, to, &keys, &digest.into());
        }
    }

    /// The members to list in an ack.
    fn known_to(&self, now: Time, asker: &str, sender: Sender, local: &LocalClients) -> Vec<DigestMember> {
        // gossiperl adopts every heartbeat that it receives, even over a newer one, so send it only recent
        // heartbeats.
        let lately = seconds(local.channel.settings.quarantine_after) / 2;
        let is_known = |(name, member): &(&String, &Daemon)| {
            let is_fresh = sender.is_signed || now.since(member.liveness.heard) < lately;
            *name != asker && member.liveness.is_reachable() && is_fresh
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
        if !self.asked.contains_key(&ack.reply_id) {
            return log::debug!("gossiperl: ignored an unsolicited ack from {}", sender.address);
        }
        if ack.name == local.channel.settings.member_name || !is_name(&ack.name) {
            return;
        }
        self.confirm(now, sender, ack, local);
        let mut strangers = 0;
        for member in &ack.membership {
            if member.name != ack.name && member.name != local.channel.settings.member_name {
                self.hear(now, sender, ack.heartbeat, member, &mut strangers, local);
            }
        }
    }

    /// Handles a message published by another daemon's client.
    pub(super) fn published(
        &mut self,
        now: Time,
        sender: Sender,
        message: Published,
        mark: Mark,
        local: &mut LocalClients,
    ) {
        let publisher = self.members.iter().find(|(_, member)| member.address == sender.address);
        let Some((name, member)) = publisher else {
            // The sender will retransmit, and may be a member by then.
            return log::debug!("gossiperl: ignored a message from {}, which is not a member", sender.address);
        };
        let channel = &mut local.channel;
        let ack = DigestForwardedAck {
            name: channel.settings.member_name.clone(),
            reply_id: message.id.clone(),
            secret: member.secret.clone().unwrap_or_else(|| channel.settings.secret.clone()),
        };
        channel.send_to_daemon(now, sender.address, &[sender.key], &ack.into());
        if !channel.is_repeated(mark) {
            local.deliver(now, &message, None);
            local.push_happened(Happened::Published { by: name.clone(), message });
        }
    }

    /// Records that a daemon has acknowledged a digest from its address.
    fn confirm(&mut self, now: Time, sender: Sender, ack: &DigestAck, local: &mut LocalClients) {
        let Sender { address, key, is_signed } = sender;
        // A restarted daemon may have a new name. Remove the old name, which will not return.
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

    /// Applies one entry of another daemon's member list.
    fn hear(
        &mut self,
        now: Time,
        sender: Sender,
        clock: i64,
        news: &DigestMember,
        strangers: &mut usize,
        local: &mut LocalClients,
    ) {
        let channel = &local.channel;
        let heard = channel.heartbeat_here(now, clock, news.heartbeat);
        let age = channel.unix_seconds(now).saturating_sub(heard);
        let age = Duration::from_secs(u64::try_from(age).unwrap_or(0));
        let (ip, port) = (news.ip.parse::<IpAddr>(), u16::try_from(news.port));
        let (Ok(ip), Ok(port)) = (ip, port) else {
            return;
        };
        if age >= seconds(local.channel.settings.quarantine_after) || port == 0 || !is_name(&news.name) {
            return;
        }
        let ip = if ip.is_unspecified() { sender.address.ip() } else { ip };
        let address = SocketAddr::new(ip, port);
        if let Some(member) = self.members.get_mut(&news.name) {
            if heard <= member.heard {
                return;
            }
            member.heard = heard;
            if let Some(change) = member.liveness.hear(now, now - age, &local.channel.settings) {
                local.changed(now, &news.name, change);
            }
            return;
        }
        let is_asked =
            self.asked.values().any(|asked| asked.to == address && now.since(asked.at) < STRANGER_EVERY);
        if *strangers < STRANGERS_MAX && !is_asked && !self.own_addresses.contains(&address) {
            *strangers += 1;
            self.ask(now, address, None, Question::Alive, local);
        }
    }
}
