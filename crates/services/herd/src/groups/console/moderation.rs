//! The commands of founders and moderators.

use std::time::Duration;

use ovid_agent::time::Time;

use super::{split, text_of};
use crate::groups::group::Invitation;
use crate::groups::message::GroupId;
use crate::groups::node::{CommandError, InvitationLimits, Node};
use crate::groups::policy::{FOR_GOOD, PolicyChange, PolicyError, Role};

impl Node {
    /// Runs a command, and returns the text for the user.
    pub(super) fn policy_command(
        &mut self,
        now: Time,
        id: GroupId,
        verb: &str,
        rest: &str,
    ) -> Result<String, String> {
        let result = match verb {
            "invite" => return Ok(self.invite_limited(now, id, limits(rest)?).map_err(text_of)?.to_string()),
            "close" if rest.is_empty() => self.close_invitations(now, id, None),
            "close" => {
                let invitation: Invitation =
                    rest.parse().map_err(CommandError::Invitation).map_err(text_of)?;
                if invitation.group().id() != id {
                    return Err("this invitation is for another group".to_owned());
                }
                self.close_invitations(now, id, Some(&invitation))
            }
            "topic" => return self.moderate(now, id, PolicyChange::Topic(rest.to_owned())).map_err(text_of),
            _ => return self.person_command(now, id, verb, rest),
        };
        result.map(|()| self.revocation_warning()).map_err(text_of)
    }

    /// Changes a group's policy, and returns a warning if the change does not have its full effect yet.
    pub(in crate::groups) fn moderate(
        &mut self,
        now: Time,
        id: GroupId,
        change: PolicyChange,
    ) -> Result<String, CommandError> {
        let revokes = matches!(
            change,
            PolicyChange::Removed { yes: true, .. }
                | PolicyChange::Muted { until_ms: 1.., .. }
                | PolicyChange::Moderator { yes: false, .. }
        );
        let readmitted =
            if let PolicyChange::Removed { person, yes: false } = change { Some(person) } else { None };
        self.change_policy(now, id, change)?;
        Ok(match readmitted {
            Some(person) if self.group(id).is_some_and(|it| it.role(person) == Role::Outsider) => {
                let name = self.name_of(person);
                format!("{name} is no longer removed, but is not a member yet: send them a new invitation")
            }
            _ if revokes => self.revocation_warning(),
            _ => String::new(),
        })
    }

    pub(super) fn revocation_warning(&self) -> String {
        let warning = "waiting: this node is not connected, so the other members do not know of this yet";
        if self.connection().is_connected { String::new() } else { warning.to_owned() }
    }

    fn person_command(&mut self, now: Time, id: GroupId, verb: &str, rest: &str) -> Result<String, String> {
        let (name, option) = split(rest);
        let person = self.find_person(name).ok_or(CommandError::NobodyKnown).map_err(text_of)?;
        let group = self.group(id).ok_or(CommandError::NotFollowed).map_err(text_of)?;
        let is_moderator = group.follower().policy().listed_role(person) == Role::Moderator;
        let change = match verb {
            "mute" if option.is_empty() => PolicyChange::Muted { person, until_ms: FOR_GOOD },
            "mute" => {
                let minutes: u64 =
                    option.parse().map_err(|_| format!("{option:?} is not a number of minutes"))?;
                let until_ms = self.at(now).unix_ms.saturating_add(minutes.saturating_mul(60_000));
                PolicyChange::Muted { person, until_ms }
            }
            "unmute" => PolicyChange::Muted { person, until_ms: 0 },
            "remove" | "readmit" => PolicyChange::Removed { person, yes: verb == "remove" },
            "dismiss" if option == "revert" && !is_moderator => {
                return Err(format!("{name} is not a moderator"));
            }
            "dismiss" if option == "revert" => {
                let changes = group.follower().policy().dismissal(person, false);
                let result = self.change_policy_exactly(now, id, changes);
                return result.map(|()| self.revocation_warning()).map_err(text_of);
            }
            _ => PolicyChange::Moderator { person, yes: verb == "moderator" },
        };
        match self.moderate(now, id, change) {
            Err(error @ CommandError::Ruling(PolicyError::Full(_))) if is_moderator => Err(format!(
                "{error}: use `dismiss GROUP {name} revert`, which also undoes this moderator's removals"
            )),
            result => result.map_err(text_of),
        }
    }
}

/// Parses `[uses N] [minutes N]`.
fn limits(text: &str) -> Result<InvitationLimits, String> {
    let (mut limits, mut words) = (InvitationLimits::default(), text.split_whitespace());
    while let Some(word) = words.next() {
        match (word, words.next().and_then(|number| number.parse::<u32>().ok())) {
            ("uses", Some(uses @ 1..)) => limits.uses = Some(uses),
            ("minutes", Some(minutes @ 1..)) => limits.lasts = Some(Duration::from_secs(60) * minutes),
            _ => return Err("expected `invite GROUP [uses N] [minutes N]`, where N is at least 1".to_owned()),
        }
    }
    Ok(limits)
}
