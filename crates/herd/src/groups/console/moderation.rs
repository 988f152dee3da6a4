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
            "topic" => self.change_policy(now, id, PolicyChange::Topic(rest.to_owned())),
            _ => return self.person_command(now, id, verb, rest),
        };
        result.map(|()| String::new()).map_err(text_of)
    }

    fn person_command(&mut self, now: Time, id: GroupId, verb: &str, rest: &str) -> Result<String, String> {
        let (name, option) = split(rest);
        let person = self.find_person(name).ok_or(CommandError::NobodyKnown).map_err(text_of)?;
        let group = self.group(id).ok_or(CommandError::NotFollowed).map_err(text_of)?;
        let is_moderator = group.role(person) == Role::Moderator;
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
                return self.change_policy_exactly(now, id, changes).map(|()| String::new()).map_err(text_of);
            }
            _ => PolicyChange::Moderator { person, yes: verb == "moderator" },
        };
        match self.change_policy(now, id, change) {
            Err(error @ CommandError::Ruling(PolicyError::Full(_))) if is_moderator => Err(format!(
                "{error}: use `dismiss GROUP {name} revert`, which also undoes this moderator's removals"
            )),
            Err(error) => Err(text_of(error)),
            Ok(())
                if verb == "readmit"
                    && self.group(id).is_some_and(|it| it.role(person) == Role::Outsider) =>
            {
                Ok(format!(
                    "{name} is no longer removed, but is not a member yet: send them a new invitation"
                ))
            }
            Ok(()) => Ok(String::new()),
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
