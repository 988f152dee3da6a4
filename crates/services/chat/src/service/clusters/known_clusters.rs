//! The known clusters, and the addresses of their servers.

use std::net::SocketAddr;
use std::time::Duration;

use ovid_agent::sorted::SortedMap;
use ovid_agent::time::Time;

use super::settings::{ADDRESSES_MAX, CLUSTERS_MAX, check_tag};
use super::{ClusterSettings, DiscoveryEvent};

#[derive(Debug)]
pub(super) struct KnownClusters {
    own_tag: String,
    clusters: SortedMap<String, SortedMap<SocketAddr, AddressSource>>,
    /// Whether there are new servers to announce within this cluster.
    changed: bool,
}

#[derive(Clone, Copy, Debug)]
enum AddressSource {
    /// From the configuration: never forgotten.
    Configured,
    /// Discovered at run time, and last announced at this time.
    Discovered(Time),
}

impl KnownClusters {
    pub(super) fn new(settings: &ClusterSettings) -> Self {
        let configured = |(tag, addresses): (&String, &Vec<SocketAddr>)| {
            (tag.clone(), addresses.iter().map(|address| (*address, AddressSource::Configured)).collect())
        };
        let clusters = settings.clusters.iter().map(configured).collect();
        Self { own_tag: settings.group_tag.clone(), clusters, changed: false }
    }

    /// Applies a discovery event. Returns `true` if it adds a new server.
    pub(super) fn on_discovered(&mut self, now: Time, heard: &DiscoveryEvent) -> bool {
        match heard {
            DiscoveryEvent::Here { tag, server } => self.add_server(now, tag, *server),
            DiscoveryEvent::Gone { tag, server } => {
                if let Some(servers) = self.clusters.get_mut(tag)
                    && matches!(servers.get(server), Some(AddressSource::Discovered(_)))
                {
                    servers.remove(server);
                }
                false
            }
        }
    }

    /// Adds a server to the cluster named `tag`, or refreshes its expiry. Returns `true` if the server was
    /// added.
    pub(super) fn add_server(&mut self, now: Time, tag: &str, server: SocketAddr) -> bool {
        let full = self.clusters.len() >= CLUSTERS_MAX && !self.clusters.contains_key(tag);
        if tag == self.own_tag || check_tag(tag).is_err() || full {
            return false;
        }
        let servers = self.clusters.entry(tag.to_owned()).or_default();
        match servers.get_mut(&server) {
            Some(AddressSource::Configured) => return false,
            Some(AddressSource::Discovered(at)) => {
                *at = now;
                return false;
            }
            None => {}
        }
        if servers.len() >= ADDRESSES_MAX {
            let heard = |(server, age): (&SocketAddr, &AddressSource)| match age {
                AddressSource::Discovered(at) => Some((*at, *server)),
                AddressSource::Configured => None,
            };
            let Some((_, oldest)) = servers.iter().filter_map(heard).min() else { return false };
            servers.remove(&oldest);
        }
        servers.insert(server, AddressSource::Discovered(now));
        self.changed = true;
        true
    }

    /// Expires discovered servers that have not been announced recently.
    pub(super) fn forget(&mut self, now: Time) {
        for servers in self.clusters.values_mut() {
            servers.retain(|_, age| match age {
                AddressSource::Configured => true,
                AddressSource::Discovered(at) => now.since(*at) < DISCOVERED_TTL,
            });
        }
        self.clusters.retain(|_, servers| !servers.is_empty());
    }

    pub(super) fn tags(&self) -> impl Iterator<Item = &String> {
        self.clusters.keys()
    }

    /// The addresses of a cluster's servers. Those announced most recently come first, since they are most
    /// likely alive.
    pub(super) fn addresses(&self, tag: &str) -> Vec<SocketAddr> {
        let Some(servers) = self.clusters.get(tag) else { return Vec::new() };
        let announced_at = |age: &AddressSource| match age {
            AddressSource::Configured => Time::ZERO,
            AddressSource::Discovered(at) => *at,
        };
        let mut servers: Vec<(Time, SocketAddr)> =
            servers.iter().map(|(server, age)| (announced_at(age), *server)).collect();
        servers.sort_by_key(|(at, server)| (std::cmp::Reverse(*at), *server));
        servers.into_iter().map(|(_, server)| server).collect()
    }

    /// Whether a server has become known since the last call.
    pub(super) fn take_changed(&mut self) -> bool {
        std::mem::take(&mut self.changed)
    }

    /// The discovered servers. They are not in the configuration, so the other servers of this cluster may
    /// not know them.
    pub(super) fn learned_servers(&self) -> Vec<(String, Vec<SocketAddr>)> {
        let learned = |(tag, servers): (&String, &SortedMap<SocketAddr, AddressSource>)| {
            let heard = servers.iter().filter(|(_, age)| matches!(age, AddressSource::Discovered(_)));
            let heard: Vec<SocketAddr> = heard.map(|(server, _)| *server).collect();
            (!heard.is_empty()).then(|| (tag.clone(), heard))
        };
        self.clusters.iter().filter_map(learned).collect()
    }
}

/// How long a discovered server is remembered after its last announcement.
const DISCOVERED_TTL: Duration = Duration::from_secs(600);

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    fn at(text: &str) -> SocketAddr {
        text.parse().expect("an address")
    }

    fn known() -> KnownClusters {
        let clusters = BTreeMap::from([("west".to_owned(), vec![at("10.0.0.1:1")])]);
        let settings = ClusterSettings {
            group_tag: "east".to_owned(),
            secret: None,
            between: None,
            discovery: None,
            clusters,
            ask: Vec::new(),
            own: "10.0.0.9:1".to_owned(),
            tls: false,
        };
        KnownClusters::new(&settings)
    }

    #[test]
    fn servers_are_forgotten_after_long_silence_unless_they_are_configured() {
        let mut known = known();
        assert!(known.add_server(Time::ZERO, "north", at("10.0.1.1:1")));
        assert!(known.add_server(Time::ZERO, "west", at("10.0.0.2:1")));
        assert!(known.take_changed());
        assert!(!known.add_server(Time::ZERO, "west", at("10.0.0.1:1")), "known from the beginning");
        let half = Time::ZERO + DISCOVERED_TTL / 2;
        assert!(!known.add_server(half, "north", at("10.0.1.1:1")));
        known.forget(Time::ZERO + DISCOVERED_TTL);
        assert_eq!(known.addresses("west"), [at("10.0.0.1:1")]);
        assert_eq!(known.learned_servers(), [("north".to_owned(), vec![at("10.0.1.1:1")])]);
        known.forget(half + DISCOVERED_TTL);
        assert_eq!(known.tags().collect::<Vec<_>>(), ["west"]);
        assert!(!known.take_changed());
    }

    #[test]
    fn a_server_that_leaves_is_forgotten_unless_it_is_configured() {
        let mut known = known();
        known.add_server(Time::ZERO, "west", at("10.0.0.2:1"));
        for server in [at("10.0.0.1:1"), at("10.0.0.2:1")] {
            known.on_discovered(Time::ZERO, &DiscoveryEvent::Gone { tag: "west".to_owned(), server });
        }
        assert_eq!(known.addresses("west"), [at("10.0.0.1:1")]);
    }

    #[test]
    fn the_number_of_known_clusters_and_servers_is_bounded() {
        let mut known = known();
        for number in 0..500_u16 {
            let now = Time::from_nanos(u64::from(number));
            known.add_server(now, "west", at(&format!("10.0.0.3:{}", number + 1)));
            known.add_server(now, &format!("tag-{number}"), at("10.0.0.3:1"));
        }
        assert_eq!(known.tags().count(), CLUSTERS_MAX);
        let west = known.addresses("west");
        assert_eq!(west.len(), ADDRESSES_MAX);
        assert_eq!(west[0], at("10.0.0.3:500"), "the latest comes first");
        assert!(west.contains(&at("10.0.0.1:1")), "the configured server is kept");
        assert!(!known.add_server(Time::ZERO, "east", at("10.0.0.3:1")), "this cluster itself");
        assert!(!known.add_server(Time::ZERO, "", at("10.0.0.3:1")));
    }
}
