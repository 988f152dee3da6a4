//! The groups of a chaos run: open groups, private groups and direct conversations.

use ovid_testbed::chaos::members::name_of;

/// A chat group. `people` holds the indexes of the nodes whose users follow it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Group {
    pub kind: Kind,
    /// The name that all followers use; empty for a direct conversation.
    pub name: &'static str,
    pub people: Vec<usize>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    Open,
    /// Users join by invitation only. The first user in `people` creates the group.
    Private,
    /// A conversation between two users.
    Direct,
}

impl Group {
    /// The name by which `member` refers to the group. A direct conversation is named after the other user.
    pub(crate) fn name_for(&self, member: usize) -> String {
        match self.kind {
            Kind::Open | Kind::Private => self.name.to_owned(),
            Kind::Direct => {
                let other = self.people.iter().find(|person| **person != member);
                name_of(*other.expect("two people"))
            }
        }
    }

    /// The group's name in reports.
    pub(crate) fn title(&self) -> String {
        match (self.kind, &self.people[..]) {
            (Kind::Direct, [one, other]) => format!("{} with {}", name_of(*one), name_of(*other)),
            (Kind::Private, _) => format!("{} (private)", self.name),
            _ => self.name.to_owned(),
        }
    }
}

/// The groups of a run. All users follow the first group, so that they all discover each other.
pub(crate) fn groups(members: usize) -> Vec<Group> {
    let some = |is_in: fn(usize) -> bool| (0..members).filter(|member| is_in(*member)).collect::<Vec<_>>();
    let mut groups = vec![
        Group { kind: Kind::Open, name: "square", people: some(|_| true) },
        Group { kind: Kind::Open, name: "hill", people: some(|member| member % 2 == 0) },
        Group { kind: Kind::Private, name: "plan", people: some(|member| member % 2 == 1) },
        // Users outside this private group follow an open group with the same name.
        Group { kind: Kind::Private, name: "tea", people: some(|member| member % 3 != 2) },
        Group { kind: Kind::Open, name: "tea", people: some(|member| member % 3 == 2) },
    ];
    let half = members / 2;
    let beside = (0..members).map(|member| (member, (member + 1) % members));
    let opposite = (0..half).map(|member| (member, member + half));
    let direct = |(one, other): (usize, usize)| Group {
        kind: Kind::Direct,
        name: "",
        people: vec![one.min(other), one.max(other)],
    };
    groups.extend(beside.chain(opposite).map(direct));
    groups
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_user_has_open_and_direct_groups_with_unique_names() {
        for members in 4..20 {
            let groups = groups(members);
            for member in 0..members {
                let own: Vec<&Group> = groups.iter().filter(|group| group.people.contains(&member)).collect();
                let mut names: Vec<String> = own.iter().map(|group| group.name_for(member)).collect();
                names.sort();
                names.dedup();
                assert_eq!(names.len(), own.len(), "{member} of {members}: {names:?}");
                for kind in [Kind::Open, Kind::Direct] {
                    assert!(own.iter().any(|group| group.kind == kind), "{member} of {members}");
                }
            }
            assert!(groups.iter().all(|group| !group.people.is_empty()));
        }
    }
}
