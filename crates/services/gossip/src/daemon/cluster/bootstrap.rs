//! Starts the members of a simulated cluster with a complete membership table. Letting ten thousand members
//! join through the protocol would take longer than the rest of the experiment.

use std::sync::Arc;

use ovid_agent::sorted::SortedMap;

use super::members::Members;
use super::{Cluster, MemberId};

impl Cluster {
    /// Gives every member the converged membership table. The members must be newly created and must not have
    /// sent anything.
    pub(crate) fn introduce(clusters: &mut [Self]) {
        let (mut members, mut names) = (Members::default(), SortedMap::new());
        for cluster in &*clusters {
            let entry = cluster.members.get(cluster.own).expect("the local member is in the table");
            names.insert(Arc::clone(&entry.record.name), cluster.own);
            members.insert(cluster.own, entry.clone());
        }
        let names = Arc::new(names);
        let ids: Vec<MemberId> = members.iter().map(|(id, _)| id).collect();
        for cluster in clusters {
            (cluster.members, cluster.names) = (members.clone(), Arc::clone(&names));
            let others = ids.iter().copied().filter(|id| *id != cluster.own);
            (cluster.same_rack, cluster.other_racks) = others.partition(|id| id.is_in_rack_of(cluster.own));
            cluster.events.clear();
        }
    }
}
