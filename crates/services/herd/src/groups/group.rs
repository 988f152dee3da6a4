//! A chat group's identity: its name and who may follow it.
//!
//! - **Open**, such as `mercury`: anyone may follow and write, and there are no moderators.
//! - **Founded**, such as `mercury.k3f5w2m7q4xb`: public, but moderated by its creator, the founder. The
//!   suffix is a hash of the founder's key and the base name. No one else can claim to be the founder, and
//!   two users can create groups with the same base name. Forging a group with the same full name takes about
//!   2⁶⁰ key attempts.
//! - **Private**: the group's id is derived from a secret random salt, so only invited users know the id.
//! - **Direct**: a conversation between two users, who both derive the same id and secret from their keys.
//!
//! **Names.** The same name can have several encodings: `é` can be one character, or `e` plus a combining
//! accent. Names are therefore normalised to NFKC and lower case, so `#Café` and `#café` are the same group.
//! A name consists of letters and digits of any script, `-` and `_`, which makes it safe as an IRC channel, a
//! URL segment and a shell word.

mod invitation;

use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

use ovid_agent::WireError;
use ovid_agent::codec::{Encoded, Reader, encoded};
use sha2::{Digest, Sha256};
use thiserror::Error;
use unicode_normalization::UnicodeNormalization as _;
use unicode_normalization::char::is_combining_mark;

pub(crate) use self::invitation::{Invitation, InvitationError, PREFIX as INVITATION_PREFIX};
use super::message::GroupId;
use super::person::{BoxKey, Identity, PersonId, to_base32};

/// Identifies a group by its name and access type.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct GroupRef {
    name: Arc<str>,
    access: Access,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Access {
    Open,
    Founded,
    Private {
        founder: PersonId,
        /// A random value that only invited users know.
        salt: GroupSecret,
    },
    Direct {
        /// The two users, sorted by key.
        people: (PersonId, PersonId),
        secret: GroupSecret,
    },
}

/// A secret that only a group's users know. It never appears in log output.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct GroupSecret(pub [u8; 32]);

encoded! { struct GroupSecret(secret) }
encoded! {
    enum Access {
        0 => Open,
        1 => Founded,
        2 => Private { founder, salt },
        3 => Direct { people, secret },
    }
}

/// Why a group name is invalid.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub(crate) enum NameError {
    #[error("a group needs a name")]
    Empty,
    #[error("a group name is limited to {NAME_BYTES_MAX} bytes; non-ASCII letters take 2 to 4 bytes each")]
    Long,
    #[error("a group name must start with a letter or a digit")]
    Beginning,
    #[error("a group name may contain letters, digits, `-` and `_`, but not {0:?}")]
    Character(char),
    #[error(
        "a dot in a group name must be followed by a founder's suffix of {FOUNDER_LETTERS} letters and digits"
    )]
    Dot,
}

/// The maximum length of a base name. With the founder suffix and `#`, the channel name has at most 64 bytes.
pub(crate) const NAME_BYTES_MAX: usize = 50;
/// The length of the founder suffix, which encodes 60 bits.
const FOUNDER_LETTERS: usize = 12;

impl GroupRef {
    /// The founded group with the base name `first` and this founder.
    pub(crate) fn founded(first: &str, founder: PersonId) -> Result<Self, NameError> {
        let first = normalised(first)?;
        let name = format!("{first}.{}", founder_part(&first, founder));
        Ok(Self { name: name.into(), access: Access::Founded })
    }

    pub(crate) fn private(name: &str, founder: PersonId, salt: GroupSecret) -> Result<Self, NameError> {
        Ok(Self { name: normalised(name)?.into(), access: Access::Private { founder, salt } })
    }

    /// The direct conversation between `me` and `other`. The caller must have verified that `box_key` belongs
    /// to `other`. Returns `None` if the key is invalid.
    pub(crate) fn direct(me: &Identity, other: PersonId, box_key: BoxKey) -> Option<Self> {
        let people = (me.id().min(other), me.id().max(other));
        let secret = GroupSecret(me.common_secret(box_key)?);
        Some(Self { name: "".into(), access: Access::Direct { people, secret } })
    }

    /// The normalised, lower-case name. Empty for direct conversations.
    pub(crate) fn name(&self) -> &str {
        &self.name
    }

    pub(crate) fn access(&self) -> &Access {
        &self.access
    }

    pub(crate) fn id(&self) -> GroupId {
        let mut bytes = b"ovid herd group".to_vec();
        self.put(&mut bytes);
        GroupId(Sha256::digest(&bytes).into())
    }

    pub(crate) fn is_founder(&self, person: PersonId) -> bool {
        match self.access {
            Access::Founded => {
                self.name.split_once('.').is_some_and(|(first, part)| part == founder_part(first, person))
            }
            Access::Private { founder, .. } => person == founder,
            Access::Open | Access::Direct { .. } => false,
        }
    }

    /// Whether messages are encrypted.
    pub(crate) fn is_sealed(&self) -> bool {
        self.secret().is_some()
    }

    /// Whether this is a private group, as opposed to a public group or a direct conversation.
    pub(crate) fn is_private(&self) -> bool {
        matches!(self.access, Access::Private { .. })
    }

    /// The secret that only invited users know, or `None` for a public group.
    pub(super) fn secret(&self) -> Option<&GroupSecret> {
        match &self.access {
            Access::Private { salt: secret, .. } | Access::Direct { secret, .. } => Some(secret),
            Access::Open | Access::Founded => None,
        }
    }
}

/// Parses the name of an open or founded group.
impl FromStr for GroupRef {
    type Err = NameError;

    fn from_str(text: &str) -> Result<Self, NameError> {
        let Some((first, part)) = text.split_once('.') else {
            return Ok(Self { name: normalised(text)?.into(), access: Access::Open });
        };
        let (first, part) = (normalised(first)?, part.to_ascii_lowercase());
        if part.len() != FOUNDER_LETTERS
            || !part.bytes().all(|byte| matches!(byte, b'a'..=b'z' | b'2'..=b'7'))
        {
            return Err(NameError::Dot);
        }
        Ok(Self { name: format!("{first}.{part}").into(), access: Access::Founded })
    }
}

impl fmt::Debug for GroupRef {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}({:?})", self.name, self.id())
    }
}

impl fmt::Debug for GroupSecret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("..")
    }
}

impl Encoded for GroupRef {
    fn put(&self, bytes: &mut Vec<u8>) {
        self.name.put(bytes);
        self.access.put(bytes);
    }

    fn read(reader: &mut Reader<'_>) -> Result<Self, WireError> {
        let group = Self { name: reader.read()?, access: reader.read()? };
        let again = match group.access {
            Access::Open | Access::Founded => group.name.parse(),
            Access::Private { founder, salt } => Self::private(&group.name, founder, salt),
            Access::Direct { .. } if group.name.is_empty() => Ok(group.clone()),
            Access::Direct { .. } => Err(NameError::Empty),
        };
        match again {
            Ok(again) if again == group => Ok(group),
            _ => Err(WireError::new("the group name is not normalised")),
        }
    }
}

fn founder_part(first: &str, founder: PersonId) -> String {
    let mut hash = Sha256::new_with_prefix(b"ovid herd founder");
    hash.update(founder.0);
    hash.update(first);
    let mut letters = to_base32(&hash.finalize()[..8]);
    letters.truncate(FOUNDER_LETTERS);
    letters
}

/// Validates a name and returns its normalised form.
fn normalised(text: &str) -> Result<String, NameError> {
    // Reject input that is too long to become a valid name, without spending time on normalising it.
    if text.len() > 8 * NAME_BYTES_MAX {
        return Err(NameError::Long);
    }
    let name = folded(&folded(text));
    let first = name.chars().next().ok_or(NameError::Empty)?;
    if let Some(character) = name.chars().find(|character| !is_allowed(*character)) {
        return Err(NameError::Character(character));
    }
    if !first.is_alphanumeric() || is_combining_mark(first) {
        return Err(NameError::Beginning);
    }
    if name.len() > NAME_BYTES_MAX { Err(NameError::Long) } else { Ok(name) }
}

fn folded(text: &str) -> String {
    text.nfkc().collect::<String>().to_lowercase().nfkc().collect()
}

/// Allows `-`, `_`, and visible letters, digits and combining marks.
fn is_allowed(character: char) -> bool {
    let is_invisible = matches!(
        character,
        '\u{34f}' | '\u{115f}' | '\u{1160}' | '\u{17b4}' | '\u{17b5}' | '\u{180b}'..='\u{180f}' | '\u{fe00}'..='\u{fe0f}'
            | '\u{e0100}'..='\u{e01ef}'
    );
    let is_letter = character.is_alphanumeric() || is_combining_mark(character);
    matches!(character, '-' | '_') || (is_letter && !is_invisible)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn people() -> [Identity; 3] {
        [1, 2, 3].map(|byte| Identity::of_seed([byte; 32]))
    }

    #[test]
    fn one_name_is_one_group_however_it_is_typed() {
        for (typed, name) in [
            ("Mercury", "mercury"),
            ("cafe\u{301}", "café"),
            ("CAFÉ", "café"),
            ("ΟΔΟΣ", "οδος"),
            ("İzmir", "i\u{307}zmir"),
            ("हिन्दी", "हिन्दी"),
            ("ｇｏ-2_go", "go-2_go"),
        ] {
            let group: GroupRef = typed.parse().expect("a name");
            assert_eq!((group.name(), group.access()), (name, &Access::Open));
            assert_eq!(group.id(), name.parse::<GroupRef>().expect("a name").id());
        }
    }

    #[test]
    fn invalid_names_are_rejected_with_the_reason() {
        let refused = |text: &str| text.parse::<GroupRef>().expect_err(text);
        assert_eq!(refused(""), NameError::Empty);
        assert_eq!(refused(&"a".repeat(NAME_BYTES_MAX + 1)), NameError::Long);
        assert_eq!(refused(&"a".repeat(1 << 20)), NameError::Long);
        assert_eq!(refused("-rf"), NameError::Beginning);
        assert_eq!(refused("\u{301}a"), NameError::Beginning);
        for wrong in
            ['#', ' ', ',', '\n', '\u{7}', '/', '?', '%', '$', ':', '\u{200d}', '\u{202e}', '\u{3164}', '🐑']
        {
            assert!(matches!(refused(&format!("a{wrong}b")), NameError::Character(_)), "{wrong:?}");
        }
        for wrong in ["mercury.", "mercury.org", "a.b.c", "mercury.k3f9w2m7q4x1", "mercury.k3f5w2m7q4xbb"] {
            assert_eq!(refused(wrong), NameError::Dot, "{wrong}");
        }
        assert_eq!(
            refused("a#b").to_string(),
            "a group name may contain letters, digits, `-` and `_`, but not '#'"
        );
    }

    #[test]
    fn normalisation_is_idempotent() {
        for character in ('\0'..=char::MAX).filter(|character| is_allowed(*character)) {
            let ephemeral = folded(&folded(&character.to_string()));
            assert_eq!(folded(&ephemeral), ephemeral, "{character:?}");
        }
    }

    #[test]
    fn the_founder_can_be_verified_from_the_group_name_alone() {
        let [ann, ben, _] = people().map(|person| person.id());
        let [by_ann, by_ben] =
            [ann, ben].map(|founder| GroupRef::founded("Mercury", founder).expect("a name"));
        assert!(by_ann.name().starts_with("mercury.") && by_ann.name().len() == "mercury.".len() + 12);
        assert_ne!(by_ann.id(), by_ben.id());
        let typed: GroupRef = by_ann.name().to_uppercase().parse().expect("a name");
        assert_eq!(typed, by_ann);
        assert!(typed.is_founder(ann) && !typed.is_founder(ben));
        let open: GroupRef = "mercury".parse().expect("a name");
        assert!(!open.is_founder(ann) && open.id() != by_ann.id());
    }

    #[test]
    fn two_people_compute_the_same_direct_group() {
        let [ann, ben, eve] = people();
        let by_ann = GroupRef::direct(&ann, ben.id(), ben.box_key()).expect("a key");
        assert_eq!(by_ann, GroupRef::direct(&ben, ann.id(), ann.box_key()).expect("a key"));
        assert_ne!(by_ann.id(), GroupRef::direct(&eve, ben.id(), ben.box_key()).expect("a key").id());
        assert_eq!(GroupRef::direct(&ann, ben.id(), BoxKey([0; 32])), None);
    }

    #[test]
    fn the_secret_of_a_group_is_not_shown() {
        let [ann, ..] = people();
        let group = GroupRef::private("mercury", ann.id(), GroupSecret([7; 32])).expect("a name");
        assert!(!format!("{group:?} {:?}", group.access()).contains('7'), "{group:?} {:?}", group.access());
    }

    proptest! {
        #[test]
        fn names_survive_a_round_trip(text in "[\\PC.]{1,20}", salt: [u8; 32]) {
            let [ann, ..] = people().map(|person| person.id());
            let groups = [
                text.parse(),
                GroupRef::founded(&text, ann),
                GroupRef::private(&text, ann, GroupSecret(salt)),
            ];
            for group in groups.into_iter().flatten() {
                let bytes = group.encoded();
                prop_assert_eq!(Reader::copying(&bytes).read_all::<GroupRef>(), Ok(group.clone()));
                if !group.is_sealed() {
                    prop_assert_eq!(group.name().parse(), Ok(group));
                }
            }
        }

        #[test]
        fn any_bytes_are_read_without_a_panic(bytes: Vec<u8>) {
            let _ = Reader::copying(&bytes).read_all::<GroupRef>();
        }
    }
}
