//! Digests and their answers: how daemons learn of each other.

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

/// A packet that no network splits.
const PACKET_BYTES_MAX: usize = 1_400;
/// The ids of digests for [`Question::Alive`] begin with this.
const BRIEF: &str = "brief-";
/// Unknown members of one answer that are asked whether they exist.
const STRANGERS_MAX: usize = 64;
/// The next round after a new member is found.
const EAGER_ROUND_AFTER: Duration = Duration::from_millis(250);
/// An unknown member that has not answered is asked again after this.
const STRANGER_EVERY: Duration = Duration::from_secs(3);

impl Daemons {
    /// Sends a digest. `secret` is the one that the receiver is known to accept.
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

    /// Answers a digest with the members and the subscriptions.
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

    /// The members that an answer names.
    fn known_to(&self, now: Time, asker: &str, sender: Sender, local: &LocalClients) -> Vec<DigestMember> {
        // The original takes over each time that it reads, even if it knows a newer one. So it gets new ones only.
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

    /// Handles the answer to a digest.
    pub(super) fn acknowledged(
        &mut self,
        now: Time,
        sender: Sender,
        ack: &DigestAck,
        local: &mut LocalClients,
    ) {
        if !self.asked.contains_key(&ack.reply_id) {
            return log::debug!("gossiperl: ignored an answer from {} to no open digest", sender.address);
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

    /// Handles a message that the client of another daemon has published.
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
            // The sender repeats it. Until then it may be a member.
            return log::debug!("gossiperl: ignored a message from {}, which is no member", sender.address);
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

    /// Notes that a daemon has answered from an address.
    fn confirm(&mut self, now: Time, sender: Sender, ack: &DigestAck, local: &mut LocalClients) {
        let Sender { address, key, is_signed } = sender;
        // A daemon that was started again may have another name. The former one does not come back.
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
            // Its clock may have been set back.
            member.heartbeat = ack.heartbeat;
            member.heard = heard;
            if let Some(change) = member.liveness.hear(now, now, &local.channel.settings) {
                local.changed(now, &ack.name, change);
            }
            return;
        }
        if self.members.len() >= MEMBERS_MAX {
            return log::warn!("gossiperl: no room for the member {:?}", ack.name);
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
        // Where there is one new member, there may be more.
        self.round_at = self.round_at.min(now + EAGER_ROUND_AFTER);
        local.changed(now, &ack.name, Change::In);
    }

    /// Applies what another daemon says about a member.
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
