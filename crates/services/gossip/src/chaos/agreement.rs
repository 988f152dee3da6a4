//! Checks that all daemons in a chaos run have the same view, and that the view is correct: it lists exactly
//! the members that were started and the services that the client programs registered.

use std::collections::BTreeMap;
use std::fmt;
use std::net::SocketAddr;

use ovid_agent::sorted::{SortedMap, SortedSet};
use ovid_testbed::chaos::members::{member_of, name_of};
use serde::Deserialize;

use crate::daemon::model::{MemberState, Status};

/// An entry of a daemon's member list.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
pub(crate) struct ListedMember {
    pub name: String,
    pub address: SocketAddr,
    pub state: MemberState,
}

/// An entry of a daemon's service list.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
pub(crate) struct ListedService {
    pub id: String,
    pub member: String,
    pub address: String,
    pub health: Status,
}

/// One daemon's view of the cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Known {
    pub members: Vec<ListedMember>,
    pub services: Vec<ListedService>,
}

/// A service as its client program registered it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Offer {
    pub port: u16,
    pub health: Status,
}

/// The possible states of each service, by service id. `None` means not registered. A service has several
/// possible states after a request that got no response, because that request may or may not have taken
/// effect.
pub(crate) type Offers = BTreeMap<String, Vec<Option<Offer>>>;

/// The actual state of a member.
#[derive(Clone, Debug)]
pub(crate) struct Truth {
    pub address: SocketAddr,
    pub offers: Offers,
}

/// Describes every way in which the daemons' views differ from the actual state or from each other. `None` in
/// `known` stands for a daemon that did not respond.
pub(crate) fn differences(truth: &[Truth], known: &[Option<Known>]) -> Vec<String> {
    let mut differences = Vec::new();
    for (daemon, known_here) in known.iter().enumerate() {
        let Some(here) = known_here else {
            differences.push(format!("{} does not answer", name_of(daemon)));
            continue;
        };
        compare_members(truth, daemon, here, &mut differences);
        for (owner, truth) in truth.iter().enumerate() {
            let listed = services_of(here, owner);
            if owner == daemon {
                compare_with_offers(owner, truth, &listed, &mut differences);
            } else if let Some(Some(there)) = known.get(owner) {
                compare_with_owner((daemon, &listed), (owner, &services_of(there, owner)), &mut differences);
            }
        }
        let orphans = here.services.iter().filter(|service| member_of(&service.member).is_none());
        differences.extend(orphans.map(|service| {
            format!("{} lists a service on the nonexistent member {:?}", name_of(daemon), service.member)
        }));
    }
    differences
}

fn compare_members(truth: &[Truth], daemon: usize, here: &Known, differences: &mut Vec<String>) {
    let mut listed: SortedMap<&str, &ListedMember> =
        here.members.iter().map(|member| (&*member.name, member)).collect();
    let by = name_of(daemon);
    for (member, truth) in truth.iter().enumerate() {
        let name = name_of(member);
        match listed.remove(&*name) {
            None => differences.push(format!("{by} does not know {name}")),
            Some(member) if !member.state.is_alive() => {
                differences.push(format!("{by} lists {name} as {:?}", member.state));
            }
            Some(member) if member.address != truth.address => {
                differences
                    .push(format!("{name} is at {}, but {by} lists it at {}", truth.address, member.address));
            }
            Some(_) => {}
        }
    }
    differences
        .extend(listed.keys().map(|name| format!("{by} knows a member {name:?}, which does not exist")));
}

type Services<'k> = SortedMap<&'k str, (&'k str, Status)>;

fn services_of(known: &Known, owner: usize) -> Services<'_> {
    let owner = name_of(owner);
    let services = known.services.iter().filter(|service| service.member == owner);
    services.map(|service| (&*service.id, (&*service.address, service.health))).collect()
}

/// Compares a daemon's view of its own services with what its client program registered.
fn compare_with_offers(owner: usize, truth: &Truth, listed: &Services<'_>, differences: &mut Vec<String>) {
    let ids: SortedSet<&str> =
        truth.offers.keys().map(String::as_str).chain(listed.keys().copied()).collect();
    for id in ids {
        let possible = truth.offers.get(id).map_or(&[None][..], Vec::as_slice);
        let expected = possible.iter().map(|offer| {
            offer.map(|offer| (SocketAddr::new(truth.address.ip(), offer.port).to_string(), offer.health))
        });
        let expected: Vec<Option<(String, Status)>> = expected.collect();
        let found = listed.get(id).map(|(address, health)| ((*address).to_owned(), *health));
        if !expected.contains(&found) {
            let expected: Vec<String> =
                expected.iter().map(|it| ServiceText(it.as_ref()).to_string()).collect();
            let (owner, found) = (name_of(owner), ServiceText(found.as_ref()));
            differences.push(format!(
                "{owner} reports its own service {id} as {found}; expected {}",
                expected.join(" or ")
            ));
        }
    }
}

fn compare_with_owner(
    (daemon, here): (usize, &Services<'_>),
    (owner, there): (usize, &Services<'_>),
    differences: &mut Vec<String>,
) {
    let ids: SortedSet<&str> = here.keys().chain(there.keys()).copied().collect();
    for id in ids.into_iter().filter(|id| here.get(id) != there.get(id)) {
        let shown = |services: &Services<'_>| {
            ServiceText(services.get(id).map(|(address, health)| ((*address).to_owned(), *health)).as_ref())
                .to_string()
        };
        let (daemon, owner) = (name_of(daemon), name_of(owner));
        differences.push(format!(
            "{id} of {owner} is {} according to {daemon}, but {} according to {owner}",
            shown(here),
            shown(there)
        ));
    }
}

/// Formats a service's address and health.
struct ServiceText<'s>(Option<&'s (String, Status)>);

impl fmt::Display for ServiceText<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            Some((address, health)) => write!(f, "at {address} and {health:?}"),
            None => f.write_str("not registered"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const WEB: Offer = Offer { port: 80, health: Status::Passing };

    fn address(member: usize) -> SocketAddr {
        SocketAddr::from(([10, 0, 0, u8::try_from(member).expect("few")], 7946))
    }

    fn truth(possible: &[Option<Offer>]) -> Vec<Truth> {
        let offers =
            |member| if member == 0 { [("web".to_owned(), possible.to_vec())].into() } else { Offers::new() };
        (0..3).map(|member| Truth { address: address(member), offers: offers(member) }).collect()
    }

    fn all_know(offer: Option<Offer>) -> Vec<Option<Known>> {
        let member = |member| ListedMember {
            name: name_of(member),
            address: address(member),
            state: MemberState::Alive,
        };
        let service = |Offer { port, health }| ListedService {
            id: "web".to_owned(),
            member: name_of(0),
            address: format!("10.0.0.0:{port}"),
            health,
        };
        let known = Known {
            members: (0..3).map(member).collect(),
            services: offer.map(service).into_iter().collect(),
        };
        vec![Some(known); 3]
    }

    #[test]
    fn correct_views_have_no_differences() {
        assert_eq!(differences(&truth(&[Some(WEB)]), &all_know(Some(WEB))), Vec::<String>::new());
        assert_eq!(differences(&truth(&[None]), &all_know(None)), Vec::<String>::new());
        for offer in [None, Some(WEB)] {
            assert_eq!(differences(&truth(&[None, Some(WEB)]), &all_know(offer)), Vec::<String>::new());
        }
    }

    #[test]
    fn missing_or_stale_services_are_reported() {
        let mut known = all_know(Some(WEB));
        known[1].as_mut().expect("there").services.clear();
        let expected =
            "web of m01 is not registered according to m02, but at 10.0.0.0:80 and Passing according to m01";
        assert_eq!(differences(&truth(&[Some(WEB)]), &known), [expected]);
        let lost = "m01 reports its own service web as not registered; expected at 10.0.0.0:80 and Passing";
        assert_eq!(differences(&truth(&[Some(WEB)]), &all_know(None)), [lost]);
        assert_eq!(differences(&truth(&[None]), &all_know(Some(WEB))).len(), 1);
        let failing = Offer { health: Status::Critical, ..WEB };
        assert_eq!(differences(&truth(&[Some(WEB)]), &all_know(Some(failing))).len(), 1);
        assert_eq!(differences(&truth(&[Some(WEB)]), &all_know(Some(Offer { port: 81, ..WEB }))).len(), 1);
    }

    #[test]
    fn missing_dead_misplaced_or_unknown_members_are_reported() {
        let change = |act: fn(&mut Vec<ListedMember>)| {
            let mut known = all_know(None);
            act(&mut known[2].as_mut().expect("there").members);
            differences(&truth(&[None]), &known)
        };
        assert_eq!(change(|members| drop(members.remove(0))), ["m03 does not know m01"]);
        assert_eq!(change(|members| members[1].state = MemberState::Failed), ["m03 lists m02 as Failed"]);
        assert_eq!(change(|members| members[1].state = MemberState::Suspected), Vec::<String>::new());
        assert_eq!(
            change(|members| members[1].address = address(9)),
            ["m02 is at 10.0.0.1:7946, but m03 lists it at 10.0.0.9:7946"]
        );
        assert_eq!(
            change(|members| members.push(ListedMember { name: "old".to_owned(), ..members[0].clone() })),
            ["m03 knows a member \"old\", which does not exist"]
        );
        let mut known = all_know(None);
        known[1] = None;
        assert_eq!(differences(&truth(&[None]), &known), ["m02 does not answer"]);
    }
}
