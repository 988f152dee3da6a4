//! Display names. Anyone can choose any nickname, so each node reserves a nickname for the first user that it
//! sees using it. Later users with that nickname are shown with the start of their public key appended, as in
//! `ann^k3f5w2m7`.

use ovid_agent::sorted::SortedMap;

use super::person::PersonId;
use super::presence::NICK_BYTES_MAX;

#[derive(Debug, Default)]
pub(crate) struct Names {
    /// The owner of each nickname. The keys are in lower case.
    owners: SortedMap<String, PersonId>,
    /// How many nicknames each user owns.
    owned: SortedMap<PersonId, u32>,
    /// Each user's latest nickname, with its timestamp.
    nicks: SortedMap<PersonId, (u64, String)>,
    /// The newly claimed nicknames, which still have to be persisted.
    new: Vec<(String, PersonId)>,
}

/// Separates a nickname from the key prefix.
const MARK: char = '^';
/// The name that is shown in place of an invalid nickname.
const SOMEBODY: &str = "somebody";
const OWNERS_MAX: usize = 100_000;
/// The maximum number of nicknames that one user can own, so that nobody can claim them all.
const OWNED_MAX: u32 = 8;

/// Whether a nickname is valid. Valid nicknames can be typed in any IRC client.
pub(crate) fn is_nick(text: &str) -> bool {
    let is_letter = |byte: u8| byte.is_ascii_alphabetic() || b"[]\\`_{|}".contains(&byte);
    text.len() <= NICK_BYTES_MAX
        && text.bytes().next().is_some_and(is_letter)
        && text.bytes().all(|byte| is_letter(byte) || byte.is_ascii_digit() || byte == b'-')
}

impl Names {
    /// Records the nickname that a user had at `time_ms`. The timestamp matters because an old message with a
    /// former nickname may arrive late.
    pub(crate) fn note(&mut self, person: PersonId, nick: &str, time_ms: u64) {
        let nick = if is_nick(nick) { nick } else { SOMEBODY };
        let folded = nick.to_ascii_lowercase();
        let is_free = || self.owners.len() < OWNERS_MAX && !self.owners.contains_key(&folded);
        let owned = self.owned.get(&person).copied().unwrap_or(0);
        if nick != SOMEBODY && owned < OWNED_MAX && is_free() {
            self.owned.insert(person, owned + 1);
            self.owners.insert(folded.clone(), person);
            self.new.push((folded, person));
        }
        if self.nicks.len() >= OWNERS_MAX && !self.nicks.contains_key(&person) {
            self.nicks.pop_first();
        }
        if self.nicks.get(&person).is_none_or(|(latest, _)| *latest <= time_ms) {
            self.nicks.insert(person, (time_ms, nick.to_owned()));
        }
    }

    /// Restores a nickname's owner after a restart.
    pub(crate) fn restore(&mut self, folded: String, person: PersonId) {
        *self.owned.entry(person).or_default() += 1;
        self.owners.insert(folded, person);
    }

    pub(crate) fn take_new(&mut self) -> Vec<(String, PersonId)> {
        std::mem::take(&mut self.new)
    }

    /// A user's display name.
    pub(crate) fn shown(&self, person: PersonId) -> String {
        let nick = self.nicks.get(&person).map_or(SOMEBODY, |(_, nick)| nick);
        if self.owners.get(&nick.to_ascii_lowercase()) == Some(&person) {
            nick.to_owned()
        } else {
            format!("{nick}{MARK}{}", person.mark())
        }
    }

    /// A user's nickname, if it is shown without a key prefix.
    pub(super) fn owned_nick(&self, person: PersonId) -> Option<&str> {
        let (_, nick) = self.nicks.get(&person)?;
        (self.owners.get(&nick.to_ascii_lowercase()) == Some(&person)).then_some(nick.as_str())
    }

    /// Finds a user in `others` who has the same nickname as `owner`, and is therefore shown with a key
    /// prefix.
    pub(super) fn namesake(
        &self,
        owner: PersonId,
        mut others: impl Iterator<Item = PersonId>,
    ) -> Option<PersonId> {
        let nick = self.owned_nick(owner)?;
        others.find(|other| {
            *other != owner && self.nicks.get(other).is_some_and(|(_, it)| it.eq_ignore_ascii_case(nick))
        })
    }

    /// Looks up a user by display name or public key.
    pub(crate) fn find(&self, text: &str) -> Option<PersonId> {
        if let Ok(person) = text.parse() {
            return Some(person);
        }
        let folded = text.to_ascii_lowercase();
        let Some((_, mark)) = folded.split_once(MARK) else {
            // A user who has changed their nickname is found only by the new one.
            let owner = self.owners.get(&folded).copied()?;
            return (self.shown(owner).to_ascii_lowercase() == folded).then_some(owner);
        };
        self.nicks.keys().copied().find(|person| person.mark() == mark)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::groups::person::Identity;

    #[test]
    fn a_nickname_in_use_is_never_taken_over() {
        let [ann, eve] = [1, 2].map(|seed| Identity::of_seed([seed; 32]).id());
        let mut names = Names::default();
        names.note(ann, "Ann", 1);
        names.note(eve, "ann", 2);
        assert_eq!(names.shown(ann), "Ann");
        assert_eq!(names.shown(eve), format!("ann^{}", eve.mark()));
        assert_eq!((names.find("ANN"), names.find(&names.shown(eve))), (Some(ann), Some(eve)));
        assert_eq!(names.find(&eve.to_string()), Some(eve));
        names.note(ann, "anna", 3);
        assert_eq!((names.shown(ann), names.find("ann")), ("anna".to_owned(), None));
        names.note(eve, "ann", 4);
        assert!(names.shown(eve).contains('^'), "the nickname still belongs to its first owner");
        names.note(ann, "Ann", 2);
        assert_eq!(names.shown(ann), "anna", "an old message has arrived late");
        assert_eq!(names.take_new(), [("ann".to_owned(), ann), ("anna".to_owned(), ann)]);
    }

    #[test]
    fn invalid_nicknames_cannot_imitate_other_users() {
        let eve = Identity::of_seed([2; 32]).id();
        let mut names = Names::default();
        for wrong in ["ann^k3f5w2m7", "", "a b", "ann\n", "äpfel", "7up", &"a".repeat(99)] {
            assert!(!is_nick(wrong));
            names.note(eve, wrong, 5);
            assert_eq!(names.shown(eve), format!("somebody^{}", eve.mark()));
        }
        assert!(is_nick("ann_7") && is_nick("[x]"));
    }
}
