//! Tracks which daemons have subscribers for each message type.

use ovid_agent::sorted::SortedMap;
use ovid_agent::time::Time;

use super::is_name;
use crate::daemon::gossiperl::channel::Channel;
use crate::daemon::gossiperl::clients::LocalClients;
use crate::daemon::gossiperl::liveness::Change;
use crate::daemon::gossiperl::message::{DigestSubscription, DigestSubscriptions};

/// For each message type and daemon, the Unix time in seconds at which the subscription was last announced.
/// Subscriptions expire unless they are refreshed.
#[derive(Debug, Default)]
pub(super) struct Routes {
    kinds: SortedMap<String, SortedMap<String, i64>>,
    count: usize,
}

const ROUTES_MAX: usize = 20_000;

impl Routes {
    /// Merges another daemon's subscription list.
    pub(super) fn merge(&mut self, now: Time, digest: &DigestSubscriptions, channel: &Channel) {
        for DigestSubscription { event_type, origin, heartbeat, .. } in &digest.subscriptions {
            if *origin == channel.settings.member_name || !is_name(origin) || !is_name(event_type) {
                continue;
            }
            let heard = channel.to_local_heartbeat(now, digest.heartbeat, *heartbeat);
            let is_full = self.count >= ROUTES_MAX;
            let daemons = self.kinds.get_mut(event_type);
            if let Some(known) = daemons.and_then(|daemons| daemons.get_mut(origin)) {
                *known = heard.max(*known);
            } else if !is_full {
                self.kinds.entry(event_type.clone()).or_default().insert(origin.clone(), heard);
                self.count += 1;
            }
        }
    }

    /// The daemons that have subscribers for this type.
    pub(super) fn subscribers<'a>(
        &'a self,
        now: Time,
        kind: &str,
        channel: &Channel,
    ) -> impl Iterator<Item = &'a String> + use<'a> {
        let oldest = oldest(now, channel);
        let daemons = self.kinds.get(kind).into_iter().flatten();
        daemons.filter(move |(_, heard)| **heard > oldest).map(|(name, _)| name)
    }

    /// The subscriptions to announce to the daemon `with`: those of our own clients, and those learned from
    /// other daemons.
    pub(super) fn shared(&self, now: Time, with: &str, local: &LocalClients) -> Vec<DigestSubscription> {
        let own_name = &local.channel.settings.member_name;
        let subscribed = local.subscribed().into_iter().filter(|kind| !Change::is_name(kind));
        let own = subscribed.map(|kind| subscription(kind, own_name, local.channel.unix_seconds(now)));
        let others = self.shown().into_iter().filter(|subscription| subscription.origin != with);
        own.chain(others).collect()
    }

    pub(super) fn shown(&self) -> Vec<DigestSubscription> {
        let all = self
            .kinds
            .iter()
            .flat_map(|(kind, daemons)| daemons.iter().map(move |(name, at)| (kind, name, at)));
        all.map(|(kind, name, at)| subscription(kind, name, *at)).collect()
    }

    pub(super) fn expire(&mut self, now: Time, channel: &Channel) {
        let oldest = oldest(now, channel);
        self.kinds.retain(|_, daemons| {
            daemons.retain(|_, heard| *heard > oldest);
            !daemons.is_empty()
        });
        self.count = self.kinds.values().map(SortedMap::len).sum();
    }
}

/// The expiry cutoff, in Unix seconds. Subscriptions that have not been announced since then have expired.
fn oldest(now: Time, channel: &Channel) -> i64 {
    channel.unix_seconds(now) - i64::from(channel.settings.drop_stale_subscriptions_after)
}

fn subscription(kind: &str, daemon: &str, heartbeat: i64) -> DigestSubscription {
    DigestSubscription {
        event_type: kind.to_owned(),
        member_name: daemon.to_owned(),
        origin: daemon.to_owned(),
        heartbeat,
    }
}
