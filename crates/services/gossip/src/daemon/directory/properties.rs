//! Property test: the directory does not depend on the order of changes, and a blocking query misses no
//! change.

use ovid_agent::sorted::SortedMap;
use proptest::prelude::*;

use super::super::model::{Check, Member, MemberState, Service, Status};
use super::sample::{check, member, service};
use super::{Directory, Topic};

#[derive(Clone, Debug)]
enum Change {
    Member(usize, MemberState),
    Forget(usize),
    Service(usize, usize, Option<(usize, usize)>),
    Check(usize, usize, Option<(usize, Status)>),
}

const MEMBERS: [&str; 3] = ["a", "b", "c"];
const IDS: [&str; 3] = ["", "one", "two"];
const NAMES: [&str; 3] = ["web", "Web", "db"];

fn change() -> impl Strategy<Value = Change> {
    let state = prop::sample::select(vec![
        MemberState::Alive,
        MemberState::Suspected,
        MemberState::Failed,
        MemberState::Left,
    ]);
    let status = prop::sample::select(vec![Status::Passing, Status::Warning, Status::Critical]);
    let kinds = (0usize..10, 0usize..3, 1usize..3, any::<bool>(), (0usize..3, 0usize..3), state, status);
    kinds.prop_map(|(kind, member, id, is_set, (name, tags), state, status)| match kind {
        0 => Change::Forget(member),
        1..=3 => Change::Member(member, state),
        4..=6 => Change::Service(member, id, is_set.then_some((name, tags))),
        _ => Change::Check(member, id, is_set.then_some((name, status))),
    })
}

/// A reference model that holds only the final state, without indexes.
#[derive(Default)]
struct Model {
    members: SortedMap<&'static str, Member>,
    services: SortedMap<(&'static str, &'static str), Service>,
    checks: SortedMap<(&'static str, &'static str), Check>,
}

impl Model {
    fn apply(&mut self, directory: &mut Directory, change: &Change) {
        match *change {
            Change::Member(name, state) => {
                let member = Member { state, ..member(MEMBERS[name]) };
                self.members.insert(MEMBERS[name], member.clone());
                directory.set_member(member);
            }
            Change::Forget(name) => {
                let name = MEMBERS[name];
                self.members.remove(name);
                self.services.retain(|(member, _), _| *member != name);
                self.checks.retain(|(member, _), _| *member != name);
                directory.forget(name);
            }
            Change::Service(member, id, new) => {
                let key = (MEMBERS[member], IDS[id]);
                let new = new.map(|(name, tags)| {
                    let tags = ["x", "y"][..tags].iter().map(|&tag| tag.to_owned()).collect();
                    Service { id: key.1.to_owned(), tags, ..service(NAMES[name]) }
                });
                directory.set_service(key.0, key.1, new.clone());
                set(&mut self.services, key, new);
            }
            Change::Check(member, id, new) => {
                let key = (MEMBERS[member], IDS[id]);
                let new = new
                    .map(|(service, status)| Check { id: key.1.to_owned(), ..check(IDS[service], status) });
                directory.set_check(key.0, key.1, new.clone());
                set(&mut self.checks, key, new);
            }
        }
    }

    /// Builds a directory from the final state, adding services and checks before their members.
    fn build(&self) -> Directory {
        let mut directory = Directory::new("a", "dc1");
        for ((member, id), check) in &self.checks {
            directory.set_check(member, id, Some(check.clone()));
        }
        for ((member, id), service) in &self.services {
            directory.set_service(member, id, Some(service.clone()));
        }
        self.members.values().for_each(|member| directory.set_member(member.clone()));
        directory
    }
}

fn set<T>(
    items: &mut SortedMap<(&'static str, &'static str), T>,
    key: (&'static str, &'static str),
    new: Option<T>,
) {
    match new {
        Some(new) => drop(items.insert(key, new)),
        None => drop(items.remove(&key)),
    }
}

/// The client-visible contents of each topic.
fn seen(directory: &Directory) -> Vec<(Topic, String)> {
    let clients_view = |member: &Member| match member.state {
        MemberState::Suspected => Member { state: MemberState::Alive, ..member.clone() },
        _ => member.clone(),
    };
    let members = directory.members().map(clients_view).collect::<Vec<_>>();
    let names = directory.names().map(|name| (name.text().to_lowercase(), name.tags().collect::<Vec<_>>()));
    let checks = directory.members().map(|member| {
        (
            &member.name,
            member.state == MemberState::Failed,
            directory.checks_of(&member.name).collect::<Vec<_>>(),
        )
    });
    let mut seen = vec![
        (Topic::Services, format!("{:?}", names.collect::<Vec<_>>())),
        (Topic::Checks, format!("{:?}", checks.collect::<Vec<_>>())),
        (Topic::Members, format!("{members:?}")),
    ];
    for name in ["web", "db"] {
        let instances = directory.instances(name).map(|instance| {
            let checks: Vec<&Check> = instance.checks().collect();
            format!(
                "{:?} {:?} {:?} {checks:?}",
                clients_view(instance.member),
                instance.service,
                instance.status()
            )
        });
        seen.push((Topic::Service(name.into()), format!("{:?}", instances.collect::<Vec<_>>())));
    }
    for member in MEMBERS {
        let services = directory.services_of(member).map(|instance| instance.service).collect::<Vec<_>>();
        let is_known = directory.node(member).map(clients_view);
        let checks = is_known.as_ref().map(|_| directory.checks_of(member).collect::<Vec<_>>());
        seen.push((Topic::Member(member.into()), format!("{is_known:?} {services:?} {checks:?}")));
    }
    seen
}

proptest! {
    #[test]
    fn visible_changes_advance_the_index_and_order_does_not_matter(
        changes in prop::collection::vec(change(), 1..60),
    ) {
        let (mut directory, mut model) = (Directory::new("a", "dc1"), Model::default());
        let mut before = seen(&directory);
        for change in &changes {
            let indexes: Vec<u64> = before.iter().map(|(topic, _)| directory.index_of(topic)).collect();
            model.apply(&mut directory, change);
            let after = seen(&directory);
            for ((topic, new), ((_, old), index)) in after.iter().zip(before.iter().zip(indexes)) {
                let new_index = directory.index_of(topic);
                prop_assert!(new_index >= index && new_index <= directory.index(), "{topic:?} after {change:?}");
                prop_assert!(new == old || new_index > index, "{topic:?} after {change:?}: {old} became {new}");
            }
            before = after;
        }
        prop_assert_eq!(before, seen(&model.build()));
    }
}
