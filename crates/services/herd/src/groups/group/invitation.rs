//! Invitations to private groups, encoded as one word that can be pasted into a chat or a shell.

use std::fmt;
use std::net::SocketAddr;
use std::str::FromStr;

use ovid_agent::codec::{Encoded, Reader, encoded};
use sha2::{Digest, Sha256};
use thiserror::Error;

use super::{Access, GroupRef, GroupSecret};
use crate::groups::person::{PersonId, letters, to_base32};

/// An invitation, which admits its holder to a private group until a moderator closes it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Invitation {
    group: GroupRef,
    /// The seed of the key pair with which newcomers prove that they have the invitation.
    pub seed: GroupSecret,
    /// The addresses of some nodes that follow the group.
    pub nodes: Vec<SocketAddr>,
}

/// Why an invitation cannot be parsed.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub(crate) enum InvitationError {
    #[error("expected the whole invitation, which starts with {PREFIX}")]
    Other,
    #[error("this invitation is cut off or mistyped: copy all of it again")]
    Damaged,
    #[error("this invitation was created by a newer version of ovid")]
    Later,
}

/// The encoded payload, between the version byte and the checksum.
struct Contents {
    name: String,
    founder: PersonId,
    salt: GroupSecret,
    seed: GroupSecret,
    nodes: Vec<SocketAddr>,
}

encoded! { struct Contents { name, founder, salt, seed, nodes } }

/// The maximum number of addresses in an invitation.
pub(crate) const NODES_MAX: usize = 4;
/// The prefix of every invitation.
pub(crate) const PREFIX: &str = "herd-invite-";
const VERSION: u8 = 1;
const CHECKSUM_BYTES: usize = 4;

impl Invitation {
    /// Returns `None` unless the group is private. Keeps only the first [`NODES_MAX`] addresses.
    pub(crate) fn new(group: &GroupRef, seed: GroupSecret, mut nodes: Vec<SocketAddr>) -> Option<Self> {
        nodes.truncate(NODES_MAX);
        matches!(group.access, Access::Private { .. }).then(|| Self { group: group.clone(), seed, nodes })
    }

    pub(crate) fn group(&self) -> &GroupRef {
        &self.group
    }
}

impl fmt::Display for Invitation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Access::Private { founder, salt } = self.group.access else { return Err(fmt::Error) };
        let (name, seed, nodes) = (self.group.name().to_owned(), self.seed, self.nodes.clone());
        let mut bytes = vec![VERSION];
        Contents { name, founder, salt, seed, nodes }.put(&mut bytes);
        let checksum = checksum(&bytes);
        bytes.extend_from_slice(&checksum);
        write!(f, "{PREFIX}{}", to_base32(&bytes))
    }
}

impl FromStr for Invitation {
    type Err = InvitationError;

    /// Ignores whitespace, because an email client may have wrapped the line.
    fn from_str(text: &str) -> Result<Self, InvitationError> {
        let text: String = text.split_whitespace().collect::<String>().to_ascii_lowercase();
        let text = text.strip_prefix(PREFIX).ok_or(InvitationError::Other)?;
        let bytes = letters().decode(text.as_bytes()).map_err(|_| InvitationError::Damaged)?;
        let (content, sum) = bytes.split_last_chunk().ok_or(InvitationError::Damaged)?;
        if *sum != checksum(content) {
            return Err(InvitationError::Damaged);
        }
        let (version, content) = content.split_first().ok_or(InvitationError::Damaged)?;
        if *version != VERSION {
            return Err(InvitationError::Later);
        }
        let contents: Contents = Reader::copying(content).read_all().map_err(|_| InvitationError::Damaged)?;
        let Contents { name, founder, salt, seed, nodes } = contents;
        let group = GroupRef::private(&name, founder, salt).map_err(|_| InvitationError::Damaged)?;
        Self::new(&group, seed, nodes).ok_or(InvitationError::Damaged)
    }
}

fn checksum(bytes: &[u8]) -> [u8; CHECKSUM_BYTES] {
    let hash = Sha256::digest(bytes);
    *hash.first_chunk().expect("a hash has 32 bytes")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::groups::person::Identity;

    fn invitation() -> Invitation {
        let ann = Identity::of_seed([1; 32]).id();
        let group = GroupRef::private("Café", ann, GroupSecret([7; 32])).expect("a name");
        let nodes = vec!["203.0.113.7:4201".parse().unwrap(), "[2001:db8::7]:4201".parse().unwrap()];
        Invitation::new(&group, GroupSecret([8; 32]), nodes).expect("a private group")
    }

    #[test]
    fn an_invitation_is_one_word_for_a_shell() {
        let line = invitation().to_string();
        assert!(line.starts_with("herd-invite-"));
        assert!(line.bytes().all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-')), "{line}");
        assert_eq!(line.parse(), Ok(invitation()));
        let in_a_mail = format!("  {}\r\n> {}\n", &line[..70], &line[70..]).replace('>', "");
        assert_eq!(in_a_mail.to_uppercase().parse(), Ok(invitation()));
    }

    #[test]
    fn a_truncated_or_mistyped_invitation_is_detected() {
        let line = invitation().to_string();
        for len in PREFIX.len()..line.len() {
            assert_eq!(line[..len].parse::<Invitation>(), Err(InvitationError::Damaged), "{len} letters");
        }
        for place in PREFIX.len()..line.len() {
            let mut letters = line.clone().into_bytes();
            letters[place] = if letters[place] == b'a' { b'b' } else { b'a' };
            let mistyped = String::from_utf8(letters).expect("ASCII");
            assert_eq!(mistyped.parse::<Invitation>(), Err(InvitationError::Damaged), "letter {place}");
        }
        assert_eq!("mercury".parse::<Invitation>(), Err(InvitationError::Other));
        assert_eq!(format!("{line}é").parse::<Invitation>(), Err(InvitationError::Damaged));
    }

    #[test]
    fn nobody_is_invited_to_a_group_that_is_not_private() {
        let group: GroupRef = "mercury".parse().expect("a name");
        assert_eq!(Invitation::new(&group, GroupSecret([8; 32]), Vec::new()), None);
    }
}
