//! The users and groups of a chaos run with two chat clusters. Users and groups do not change during the run,
//! so the checker knows who must receive each message.

use crate::proto::ErrorCode;

/// The names of the clusters.
pub(crate) const TAGS: [&str; 2] = ["east", "west"];
/// A name that no user has.
pub(crate) const NOBODY: &str = "nobody";
/// The maximum length of a message, which servers enforce.
pub(crate) const MESSAGE_BYTES_MAX: usize = 65_536;

/// All users and groups, which are identified by their index.
#[derive(Clone, Debug)]
pub(crate) struct Plan {
    pub users: Vec<Person>,
    pub groups: Vec<Room>,
}

#[derive(Clone, Debug)]
pub(crate) struct Person {
    /// The user's name, which is the same in all clusters.
    pub name: String,
    /// The user's clusters. The first is the user's home. A user who has both moves back and forth between
    /// them.
    pub clusters: Vec<usize>,
    /// Whether the user acknowledges messages only occasionally instead of immediately.
    pub is_lazy: bool,
}

#[derive(Clone, Debug)]
pub(crate) struct Room {
    pub name: String,
    pub cluster: usize,
    /// The group's members. The first member creates the group.
    pub members: Vec<usize>,
}

/// The receiver of a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum To {
    User(usize),
    Group(usize),
    /// A user that does not exist.
    Nobody,
}

impl Plan {
    /// Creates a plan with `users` users. Every fourth user logs in to both clusters. Each cluster has
    /// two groups, and each group leaves out some of the cluster's users.
    pub(crate) fn new(users: usize) -> Self {
        let person = |number: usize| {
            let home = if number % 4 == 3 { number / 4 % 2 } else { number % 2 };
            let clusters = if number % 4 == 3 { vec![home, 1 - home] } else { vec![home] };
            Person { name: format!("user-{}", number + 1), clusters, is_lazy: number % 5 == 2 }
        };
        let users: Vec<Person> = (0..users).map(person).collect();
        let mut groups = Vec::new();
        for (cluster, tag) in TAGS.iter().enumerate() {
            let belong = users.iter().enumerate().filter(|(_, user)| user.clusters.contains(&cluster));
            let belong: Vec<usize> = belong.map(|(number, _)| number).collect();
            let all = belong.iter().copied().enumerate();
            let some = all.clone().filter(|(place, _)| place % 2 == 0).map(|(_, user)| user).collect();
            let most = all.filter(|(place, _)| place % 3 != 0).map(|(_, user)| user).collect();
            groups.push(Room { name: format!("some-{tag}"), cluster, members: some });
            groups.push(Room { name: format!("most-{tag}"), cluster, members: most });
        }
        groups.retain(|group| !group.members.is_empty());
        Self { users, groups }
    }

    /// Changes the plan so that all users and groups are in the first cluster.
    #[must_use]
    pub(crate) fn in_one_cluster(mut self) -> Self {
        self.users.iter_mut().for_each(|user| user.clusters = vec![0]);
        self.groups.iter_mut().for_each(|group| group.cluster = 0);
        self
    }

    /// The name of a receiver.
    pub(crate) fn name(&self, to: To) -> &str {
        match to {
            To::User(user) => &self.users[user].name,
            To::Group(group) => &self.groups[group].name,
            To::Nobody => NOBODY,
        }
    }

    /// The users who must receive a message that user `by` sends to `to`, as a bit set. The sender is not
    /// included.
    pub(crate) fn receivers(&self, by: usize, to: To) -> u64 {
        let all = match to {
            To::User(user) => bit(user),
            To::Group(group) => self.groups[group].members.iter().fold(0, |all, &user| all | bit(user)),
            To::Nobody => 0,
        };
        all & !bit(by)
    }

    /// Whether `to` is a user who is registered only in the other cluster, not in `cluster`. A message to
    /// such a user is accepted only if the other cluster is reachable and confirms that the user exists.
    pub(crate) fn is_elsewhere(&self, cluster: usize, to: To) -> bool {
        matches!(to, To::User(user) if !self.users[user].clusters.contains(&cluster))
    }

    /// Returns the error that `cluster` must report when user `by` sends a message of `bytes` bytes to `to`,
    /// or `None` if the message is valid.
    pub(crate) fn refusal(&self, by: usize, cluster: usize, to: To, bytes: usize) -> Option<ErrorCode> {
        if bytes > MESSAGE_BYTES_MAX {
            return Some(ErrorCode::TooLong);
        }
        match to {
            To::Nobody => Some(ErrorCode::NotFound),
            To::User(_) => None,
            To::Group(group) => {
                let Room { cluster: of, members, .. } = &self.groups[group];
                match (*of == cluster, members.contains(&by)) {
                    (false, _) => Some(ErrorCode::NotFound),
                    (true, false) => Some(ErrorCode::Forbidden),
                    (true, true) => None,
                }
            }
        }
    }
}

/// The user's bit in a bit set of users.
pub(crate) const fn bit(user: usize) -> u64 {
    1 << user
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_cluster_has_local_and_shared_users_and_no_group_contains_everyone() {
        for users in [4, 16, 64] {
            let plan = Plan::new(users);
            for cluster in 0..TAGS.len() {
                assert!(plan.users.iter().any(|user| user.clusters == [cluster]), "{users}");
                assert!(
                    plan.users
                        .iter()
                        .any(|user| user.clusters.contains(&cluster) && user.clusters.len() == 2)
                );
                let belong = plan.users.iter().filter(|user| user.clusters.contains(&cluster)).count();
                for group in plan.groups.iter().filter(|group| group.cluster == cluster) {
                    assert!(group.members.len() < belong, "{users}: {group:?}");
                    assert!(group.members.iter().all(|&user| plan.users[user].clusters.contains(&cluster)));
                }
            }
        }
    }
}
