//! Deprecated aliases for methods that were renamed after version 0.1.

use ovid_agent::renamed_methods;
use ovid_agent::time::Time;

use crate::groups::clock::Moment;
use crate::groups::follower::{Follower, Me};
use crate::groups::message::GroupId;
use crate::groups::node::{CommandError, Node};
use crate::groups::policy::{GroupPolicy, PolicyChange, PolicyError};

impl Follower {
    renamed_methods! {
        charter = policy(self: &Self) -> &GroupPolicy;
        rule = change_policy(self: &mut Self, at: Moment, me: &Me, change: PolicyChange) -> Result<(), PolicyError>;
    }
}

impl Node {
    renamed_methods! {
        rule = change_policy(self: &mut Self, now: Time, id: GroupId, change: PolicyChange) -> Result<(), CommandError>;
    }
}
