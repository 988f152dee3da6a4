//! Password normalisation and password changes.
//!
//! The same password can arrive as different bytes: a Mac may send `é` as a letter plus an accent, where
//! others send one character. Passwords are therefore prepared with the `OpaqueString` profile of RFC 8265
//! (section 4.2.2): every space becomes an ASCII space, and the text is normalised to NFC. Of the characters
//! that the profile forbids, only control characters are rejected. Enforcing the whole list would reject
//! emoji sequences, and characters that are newer than the server's Unicode tables.
//!
//! Names need no normalisation, because they are case-sensitive ASCII.

use ovid_agent::{Conn, Secret};
use unicode_normalization::UnicodeNormalization as _;

use super::proposals::{OnCommit, PendingRequest, Waiter};
use super::steps::{Credentials, PasswordUpdate, Purpose};
use super::{Front, Turn, wire};
use crate::proto::{ErrorCode, PasswordChange, Route, Welcome};
use crate::service::{Command, UserId};

impl Front {
    /// Changes a password. The old one is checked as in a log-in.
    pub(super) fn change_password(
        &mut self,
        turn: &mut Turn<'_>,
        conn: Conn,
        id: i64,
        change: &PasswordChange,
    ) {
        let Some(client) = self.clients.get(&conn) else { return };
        let (peer, Some(session)) = (client.peer, client.session()) else { return };
        if turn.state.home(session.user).is_some() {
            let why = "a guest must change their password in their home cluster";
            return self.answer(turn.now, conn, &wire::failed(id, ErrorCode::Forbidden, why));
        }
        let name = session.name.to_string();
        if let Err(why) = check_new(&change.new, self.settings.accounts.password_length_min) {
            return self.answer(turn.now, conn, &wire::failed(id, ErrorCode::Invalid, why));
        }
        if change.old.len() > PASSWORD_BYTES_MAX {
            return self.answer_wrong_credentials(turn.now, conn, id);
        }
        // If the change succeeded but the response was lost, the client retries with an old password that is
        // no longer valid. Accept the new password in its place, to make the request idempotent.
        let mut forms = forms(&change.new);
        forms.extend(self::forms(&change.old));
        let purpose = Purpose::ChangePassword(prepared(&change.new));
        self.admit(turn, conn, peer.ip(), Credentials { id, name, forms, purpose, refusal: None });
    }

    /// Proposes the change once the new password is hashed. The state rejects it if the stored password has
    /// changed since it was checked.
    pub(super) fn propose_password(
        &mut self,
        turn: &mut Turn<'_>,
        conn: Conn,
        hash: String,
        update: PasswordUpdate,
    ) {
        let PasswordUpdate { id, user, old_hash: was } = update;
        let waiter = Waiter::Client(conn, PendingRequest { id, on_commit: OnCommit::PasswordChanged });
        self.propose(turn, Command::ChangePassword { user, was, hash }, waiter);
        self.release(turn, conn);
    }

    /// Responds to a password change with a new token, because the change invalidates all earlier tokens.
    pub(super) fn password_changed(&mut self, turn: &Turn<'_>, conn: Conn, id: i64, user: UserId) {
        let welcome = Welcome { token: self.new_token(turn, conn, user), ..Welcome::default() };
        self.answer(turn.now, conn, &Route { welcome: Some(welcome), ..wire::done(id) });
    }
}

/// Validates a new password. `length_min` counts the characters after normalisation.
pub(super) fn check_new(password: &str, length_min: usize) -> Result<(), String> {
    if password.nfc().take(length_min).count() < length_min {
        return Err(format!("a password must have at least {length_min} characters"));
    }
    if password.is_empty() || password.len() > PASSWORD_BYTES_MAX {
        return Err(format!("a password must have 1 to {PASSWORD_BYTES_MAX} bytes"));
    }
    if password.chars().any(char::is_control) {
        return Err("a password must not contain control characters, such as a tab or a newline".to_owned());
    }
    Ok(())
}

/// The form in which a new password is hashed.
pub(super) fn prepared(password: &str) -> Secret {
    let spaced = password.chars().map(|character| if is_space(character) { ' ' } else { character });
    secret(&spaced.nfc().collect::<String>())
}

/// The Unicode forms in which a password may have been hashed, with the most likely form last. There can be
/// several because earlier versions hashed passwords without normalising them.
pub(super) fn forms(password: &str) -> Vec<Secret> {
    let mut forms = Vec::new();
    if !password.is_ascii() {
        let (decomposed, composed): (String, String) = (password.nfd().collect(), password.nfc().collect());
        forms.extend([decomposed.as_str(), composed.as_str(), password].map(secret));
    }
    let prepared = prepared(password);
    forms.retain(|form| form.0 != prepared.0);
    forms.dedup_by(|one, other| one.0 == other.0);
    if !prepared.0.is_empty() {
        forms.push(prepared);
    }
    forms
}

fn secret(text: &str) -> Secret {
    Secret(text.as_bytes().to_vec().into())
}

/// Whether this is a Unicode space separator (category Zs).
fn is_space(character: char) -> bool {
    matches!(
        character,
        ' ' | '\u{a0}' | '\u{1680}' | '\u{2000}'..='\u{200a}' | '\u{202f}' | '\u{205f}' | '\u{3000}'
    )
}

pub(super) const PASSWORD_BYTES_MAX: usize = 1024;

#[cfg(test)]
mod tests {
    use super::*;

    fn texts(forms: &[Secret]) -> Vec<&str> {
        forms.iter().map(|form| std::str::from_utf8(&form.0).expect("text")).collect()
    }

    #[test]
    fn a_password_is_prepared_to_the_same_bytes_however_it_was_typed() {
        let bytes = |password| prepared(password).0;
        assert_eq!(bytes("cafe\u{301}"), "caf\u{e9}");
        assert_eq!(bytes("open\u{a0}\u{3000}sesame"), "open  sesame");
        assert_eq!(bytes("π\u{df}å"), "π\u{df}å", "the example of RFC 8265, section 4.3");
        assert_eq!(bytes("Ann"), "Ann", "case is preserved");
        assert_ne!(bytes("\u{fb01}"), "fi", "compatibility characters are not folded");
    }

    #[test]
    fn the_unnormalised_password_is_among_the_forms_that_are_tried() {
        assert_eq!(texts(&forms("sesame")), ["sesame"], "an ASCII password needs one hash");
        assert_eq!(texts(&forms("")), [""; 0]);
        let (composed, decomposed) = ("caf\u{e9}", "cafe\u{301}");
        assert_eq!(texts(&forms(composed)), [decomposed, composed]);
        assert_eq!(texts(&forms(decomposed)), [decomposed, composed]);
        assert_eq!(texts(&forms("a\u{a0}b")), ["a\u{a0}b", "a b"]);
    }

    #[test]
    fn a_new_password_may_be_anything_that_can_be_typed_again() {
        for good in ["x", "π\u{df}å", "👩\u{200d}💻\u{fe0f}", " "] {
            assert_eq!(check_new(good, 0), Ok(()), "{good:?}");
        }
        for bad in ["", "tab\t", "line\n", &"x".repeat(PASSWORD_BYTES_MAX + 1)] {
            assert!(check_new(bad, 0).is_err(), "{bad:?}");
        }
    }
}
