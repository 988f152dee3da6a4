//! The commands that the simulated users give.

use std::ops::Bound::Unbounded;

use ovid_agent::Peer;
use ovid_agent::rng::Rng;

use super::checkers::Privacy;
use super::journal::Secret;
use super::{DEN, People, RELAYS};
use crate::groups::Herd;
use crate::groups::group::{Access, INVITATION_PREFIX};
use crate::groups::node::Node;
use crate::groups::person::PersonId;

impl<A> People<A> {
    /// The next random command of a user who follows these groups.
    pub(super) fn command(&self, peer: Peer, followed: &[String], step: u64, rng: &mut Rng) -> String {
        let (kind, other) = (rng.below(100), rng.index(self.users));
        let (key, any) = (self.ids[other], rng.pick(&self.groups).expect("there are some"));
        let Some(group) = rng.pick(followed) else { return format!("follow {any}") };
        let court = followed.iter().find(|group| group.contains('.')).unwrap_or(group);
        match kind {
            0..45 if group.starts_with(DEN) => format!("say {group} {}", Privacy::group_text(step)),
            0..45 => format!("say {group} m{step}"),
            45..62 => format!("to {key} {}", Privacy::text(peer, other, step)),
            62..65 => format!("leave @{key}"),
            65..75 => format!("follow {any}"),
            75..80 => format!("leave {group}"),
            80..84 => format!("nick n{peer}-{}", step % 4),
            84..87 => format!("topic {court} t{step}"),
            87..90 => format!("mute {court} {key}"),
            90..92 => format!("unmute {court} {key}"),
            92..94 => format!("remove {court} {key}"),
            94..97 => format!("readmit {court} {key}"),
            97..99 => format!("moderator {court} {key}"),
            _ => format!("dismiss {court} {key}"),
        }
    }

    /// The next random command that creates, joins or uses a private group.
    pub(super) fn private_command(
        &self,
        node: &Node,
        peer: Peer,
        followed: &[String],
        step: u64,
        rng: &mut Rng,
    ) -> String {
        let (kind, key) = (rng.below(100), self.ids[rng.index(self.users)]);
        let dens: Vec<&String> = followed.iter().filter(|label| label.starts_with(DEN)).collect();
        let latest = &self.invitations[self.invitations.len().saturating_sub(3)..];
        match (rng.pick(&dens), rng.pick(latest)) {
            (None, _) if peer.0 < RELAYS && (kind < 50 || latest.is_empty()) => {
                format!("found private {DEN}")
            }
            (None, _) if kind < 50 && is_invited(node) => format!("follow {DEN}"),
            (None, None) => self.command(peer, followed, step, rng),
            (None, Some(invitation)) => format!("follow {invitation}"),
            (Some(_), Some(invitation)) if kind < 5 => format!("follow {invitation}"),
            (Some(_), Some(invitation)) if kind < 12 => format!("to {key} {invitation}"),
            (Some(den), _) => {
                let members = node.find_group(den).map_or_default(|id| node.members(id));
                let members: Vec<PersonId> = members.iter().map(|member| member.person).collect();
                let member = rng.pick(&members).unwrap_or(&key);
                match kind {
                    0..38 => format!("say {den} {}", Privacy::group_text(step)),
                    38..42 => format!("leave {den}"),
                    42..47 => format!("topic {den} t{step}"),
                    47..59 => format!("invite {den}"),
                    59..63 => format!("invite {den} uses 1 minutes 1"),
                    63..65 => format!("close {den}"),
                    65..78 => format!("remove {den} {member}"),
                    78..84 => format!("readmit {den} {key}"),
                    84..96 => format!("moderator {den} {member}"),
                    _ => format!("dismiss {den} {member}"),
                }
            }
        }
    }

    /// Describes the message or topic that a command writes, if it goes to a private group.
    pub(super) fn secret(&self, herd: &Herd, line: &str) -> Option<Secret> {
        let (label, text) =
            line.strip_prefix("say ").or_else(|| line.strip_prefix("topic "))?.split_once(' ')?;
        let group = herd.node().find_group(label).ok()?;
        let policy = herd.node().group(group)?.follower().policy();
        let Access::Private { founder, .. } = *policy.group().access() else { return None };
        let author = herd.node().me().identity.id();
        let members = policy.members().keys().copied().filter(|member| *member != author);
        let removed =
            self.ids.iter().copied().filter(|person| policy.is_removed(*person) || policy.has_left(*person));
        Some(Secret {
            text: text.to_owned(),
            group,
            author,
            members: members.chain([founder]).collect(),
            removed: Some(removed.collect()),
        })
    }
}

/// Whether another user has sent this node's user an invitation.
fn is_invited(node: &Node) -> bool {
    let mut messages = node.groups().flat_map(|(_, group)| group.messages(Unbounded, Unbounded));
    messages.any(|(message, content)| {
        message.id.stream.author != node.me().identity.id() && content.text.contains(INVITATION_PREFIX)
    })
}
