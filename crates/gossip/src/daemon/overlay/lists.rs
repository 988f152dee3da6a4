//! The lists that `ovid gossip members` and `ovid gossip services` print.

use ovid_agent::time::Time;
use serde_json::{Value, json};

use super::Overlay;
use crate::daemon::cluster::MemberId;
use crate::daemon::directory::Instance;
use crate::daemon::model::Member;

impl Overlay {
    pub(in crate::daemon) fn member_list(&self, now: Time) -> Vec<Value> {
        let view = |member: &Member| {
            let known = self.cluster.member(MemberId(member.id));
            json!({
                "name": member.name,
                "address": member.address,
                "state": member.state,
                "rack": member.rack,
                "tags": member.tags,
                "state_ms": known.map(|known| u64::try_from(now.since(known.since).as_millis()).unwrap_or(u64::MAX)),
                "false_alarms": known.map(|known| known.false_alarms),
            })
        };
        self.directory.members().map(view).collect()
    }

    pub(in crate::daemon) fn service_list(&self) -> Vec<Value> {
        let names = self.directory.names();
        let instances = names.flat_map(|name| self.directory.instances_of_name(name));
        let view = |instance: Instance<'_>| {
            json!({
                "name": instance.service.name,
                "id": instance.service.id,
                "member": instance.member.name,
                "address": instance.target(),
                "health": instance.status(),
                "tags": instance.service.tags,
                "meta": instance.service.meta,
            })
        };
        instances.map(view).collect()
    }
}
