//! The lists that `ovid gossip members` and `ovid gossip services` print.

use std::collections::BTreeMap;

use ovid_agent::time::Time;
use serde::Serialize;
use serde_json::{Value, json};

use super::Overlay;
use crate::daemon::cluster::MemberId;
use crate::daemon::directory::Directory;
use crate::daemon::model::{Member, Status};

#[derive(Serialize)]
pub(in crate::daemon) struct ListedService<'a> {
    address: String,
    health: Status,
    id: &'a str,
    member: &'a str,
    meta: &'a BTreeMap<String, String>,
    name: &'a str,
    tags: &'a [String],
}

impl Overlay {
    /// `directory` is the part of this cluster's directory that the client may see.
    pub(in crate::daemon) fn member_list(&self, now: Time, directory: &Directory) -> Vec<Value> {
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
        directory.members().map(view).collect()
    }

    pub(in crate::daemon) fn service_list(directory: &Directory) -> Vec<ListedService<'_>> {
        let names = directory.names();
        let instances = names.flat_map(|name| directory.instances_of_name(name));
        let listed = instances.map(|it| ListedService {
            address: it.target(),
            health: it.status(),
            id: &it.service.id,
            member: &it.member.name,
            meta: &it.service.meta,
            name: &it.service.name,
            tags: &it.service.tags,
        });
        listed.collect()
    }
}
