//! The start of a session on a box's control port. A lab's masters do not pass through here.
//!
//! The owner of the server starts with a command. Everyone else starts with `auth TOKEN`. Any other first
//! line ends the session, because the owner's own programs can be made to connect: a web page lets a browser
//! send an HTTP request, whose body would be executed line by line.

use ovid_agent::SecretText;

/// The environment variable with the token of a control port, for the server and for its clients.
pub const CONTROL_TOKEN_VARIABLE: &str = "OVID_CONTROL_TOKEN";
/// The start of the error for a client that is not admitted.
pub const DENIED: &str = "denied: ";
/// The list of commands, for error messages.
pub(in crate::server) const COMMANDS: &str =
    "status, attach <agent>, reload <configuration as one line of JSON>, check <configuration>, stop";
pub(in crate::server) const AUTHENTICATED: &str = "authenticated";
/// How much a stranger may send before it is admitted.
pub(super) const STRANGER_BYTES_MAX: usize = 1024;

/// Who has connected to the control port.
#[derive(Debug)]
pub(crate) enum Caller {
    /// The user who runs the server, or root.
    Owner,
    /// Anyone else, with the reason why they do not count as the owner.
    Stranger(String),
}

/// The effect of a session's first line.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    /// The session is open, and the line is its first command.
    Execute,
    /// The line had the token. The session is open.
    Authenticated,
    /// The session ends with this error.
    Refuse(String),
}

impl Caller {
    /// Judges the first line that is not blank. `token` is the port's.
    pub(super) fn judge(&self, line: &[u8], token: Option<&SecretText>) -> Verdict {
        let line = String::from_utf8_lossy(line);
        let (verb, rest) = line.trim().split_once(' ').unwrap_or((line.trim(), ""));
        // A request's method can be any word, including a command.
        if rest.rsplit_once(' ').is_some_and(|(_, version)| version.starts_with("HTTP/"))
            && !rest.ends_with('}')
        {
            return Verdict::Refuse("this port does not speak HTTP".to_owned());
        }
        match (self, verb, token) {
            (Self::Owner, "auth", _) => Verdict::Authenticated,
            (Self::Owner, "status" | "attach" | "reload" | "check" | "stop", _) => Verdict::Execute,
            (Self::Stranger(_), "auth", Some(token)) if token.matches(rest.trim()) => Verdict::Authenticated,
            (Self::Stranger(_), "auth", Some(_)) => Verdict::Refuse(format!(
                "{DENIED}the token is wrong; set {CONTROL_TOKEN_VARIABLE} to the value that the server has"
            )),
            _ => Verdict::Refuse(self.refusal(token)),
        }
    }

    /// The error for a first line that is no command. It does not quote the line, which may hold a token.
    pub(super) fn refusal(&self, token: Option<&SecretText>) -> String {
        match (self, token) {
            (Self::Owner, _) => format!("unknown command; the commands are {COMMANDS}"),
            (Self::Stranger(why), Some(_)) => format!(
                "{DENIED}{why}; set {CONTROL_TOKEN_VARIABLE} to the server's token (a program first sends \
                 `auth TOKEN`)"
            ),
            (Self::Stranger(why), None) => format!(
                "{DENIED}{why}; run the command as the server's user or as root, or give the server and the \
                 command the same secret in {CONTROL_TOKEN_VARIABLE}"
            ),
        }
    }
}
