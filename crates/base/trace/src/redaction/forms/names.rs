//! The words that announce a credential.

use std::sync::LazyLock;

use crate::redaction::sieve::Sieve;

/// What the name of a field says about its value.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Name {
    /// The value is a credential, and may have spaces.
    Header,
    Password,
    /// The value is a credential unless it is a number, as a fencing token is.
    Token,
    /// The same, but the name is also a common word, as in `PASS: TestLogin`.
    Vague,
}

impl Name {
    pub(super) fn of(word: &[u8]) -> Option<Self> {
        let is_letter = |byte: &&u8| byte.is_ascii_alphabetic();
        let letters: Vec<u8> = word.iter().filter(is_letter).map(u8::to_ascii_lowercase).collect();
        let ends_with = |suffixes: &[&str]| suffixes.iter().any(|it| letters.ends_with(it.as_bytes()));
        let last_part = word.rsplit(|byte| b"-_".contains(byte)).next()?;
        if word.starts_with(b"Invalid") || word.starts_with(b"Expired") {
            // An exception, whose message the reader needs.
            None
        } else if ends_with(&["authorization", "cookie"]) {
            Some(Self::Header)
        } else if ends_with(PASSWORDS) || is_setting(word) {
            Some(Self::Password)
        } else if ends_with(TOKENS) && !ends_with(CURSORS) {
            Some(Self::Token)
        } else if is_any(last_part, &["pass", "pwd", "auth", "sig"]) && word != b"PWD" {
            Some(Self::Vague)
        } else {
            None
        }
    }

    /// Whether this name is that of a header even in the middle of a line, as after `curl -H`.
    pub(super) fn is_header_in_line(self, word: &[u8]) -> bool {
        let has_capital = word.iter().any(u8::is_ascii_uppercase);
        let is_compound = word.contains(&b'-') && (has_capital || word.starts_with(b"x-"));
        self == Self::Header && has_capital || self != Self::Vague && is_compound
    }

    pub(super) fn is_secret(self, value: &[u8]) -> bool {
        let is_count = value.iter().all(u8::is_ascii_digit);
        let is_signal = self == Self::Vague && value.starts_with(b"SIG") && value.len() < 10;
        let is_plain = is_any(value, &["null", "none", "nil", "true", "false", "?", "%s"]) || is_signal;
        !is_plain && (!is_count || matches!(self, Self::Header | Self::Password))
    }
}

/// The next place with a part that every form needs.
pub(super) fn next_stem(data: &[u8], mut start: usize) -> Option<usize> {
    static SIEVE: LazyLock<Sieve> = LazyLock::new(|| Sieve::new(stems()));
    loop {
        let at = SIEVE.next(data, start)?;
        let is_here =
            |stem: &[u8]| data.get(at..at + stem.len()).is_some_and(|it| it.eq_ignore_ascii_case(stem));
        if stems().any(|stem| stem[0] == data[at].to_ascii_lowercase() && is_here(stem)) {
            return Some(at);
        }
        start = at + 1;
    }
}

fn stems<'a>() -> impl Iterator<Item = &'a [u8]> {
    STEMS.iter().chain(PREFIXES).map(|it| it.as_bytes())
}

/// The flags by which a well-known program takes a password. A flag with `u` takes a name and a colon first.
pub(super) fn password_flags(program: &[u8]) -> Option<&'static [&'static str]> {
    match program {
        b"curl" => Some(&["-u", "--user", "-U", "--proxy-user"]),
        b"etcdctl" => Some(&["--user"]),
        b"redis-cli" | b"valkey-cli" => Some(&["-a"]),
        b"mysql" | b"mysqladmin" | b"mysqldump" | b"mariadb" | b"mongosh" | b"sshpass" => Some(&["-p"]),
        _ => None,
    }
}

/// Whether it is one of Redis's settings whose value is a password.
pub(super) fn is_setting(word: &[u8]) -> bool {
    let name = word.strip_prefix(b"--").unwrap_or(word);
    is_any(name, &["requirepass", "masterauth", "primaryauth", "auth-pass", "sentinel-pass"])
}

/// Whether a word, which `next` follows, begins a JSON Web Token or the key of a well-known service.
pub(super) fn is_token(word: &[u8], next: u8) -> bool {
    let has_prefix = PREFIXES.iter().any(|prefix| word.starts_with(prefix.as_bytes()));
    word.len() >= TOKEN_BYTES_MIN && (has_prefix || word.starts_with(b"eyJ") && next == b'.')
}

/// Compares without regard to case.
pub(super) fn is_any(word: &[u8], names: &[&str]) -> bool {
    names.iter().any(|name| word.eq_ignore_ascii_case(name.as_bytes()))
}

/// Each name, keyword and program of the forms has one of these, in any case.
#[rustfmt::skip]
const STEMS: &[&str] = &[
    "pass", "pwd", "secret", "auth", "cookie", "token", "jwt", "session", "credential", "sig", "bearer", "://",
    "eyj", "ikey", "skey", "ekey", "_key", "-key", "key--", "identified", "setuser", "curl", "etcdctl", "-cli",
    "mysql", "mariadb", "mongosh",
];
/// After `auth`, these words make a sentence.
pub(super) const OUTCOMES: &[&str] =
    &["ok", "failed", "failure", "error", "required", "denied", "successful"];
#[rustfmt::skip]
const PASSWORDS: &[&str] = &[
    "password", "passwd", "passphrase", "passwordhash", "passwordconfirm", "passwordconfirmation", "secret",
    "apikey", "accesskey", "secretkey", "privatekey",
];
const TOKENS: &[&str] = &["token", "jwt", "sessionid", "credential", "credentials", "signature"];
/// Tokens that grant nothing, and that a reader needs to follow a run.
#[rustfmt::skip]
const CURSORS: &[&str] =
    &["pagetoken", "nexttoken", "continuationtoken", "fencingtoken", "locktoken", "idempotencytoken"];
#[rustfmt::skip]
const PREFIXES: &[&str] =
    &["ghp_", "gho_", "ghs_", "github_pat_", "glpat-", "sk_live_", "sk_test_", "xoxb-", "xoxp-"];
const TOKEN_BYTES_MIN: usize = 16;
