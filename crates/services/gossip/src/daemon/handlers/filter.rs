//! Parses handler specifications, `[TYPE[,TYPE]=]COMMAND`, and matches them against events.

use std::str::FromStr;

use thiserror::Error;

use super::MemberChange;

/// A command with the event types that trigger it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Handler {
    /// Event types, each optionally restricted to one event or query name. An empty list matches everything.
    filters: Vec<(String, Option<String>)>,
    command: String,
}

/// Why a handler specification is invalid.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub(crate) enum HandlerError {
    #[error(
        "{0:?} is not an event type; the types are {changes}, user, user:NAME, query and query:NAME. If it \
         is part of the command, put `*=` before the command",
        changes = MemberChange::ALL.map(MemberChange::name).join(", ")
    )]
    Type(String),
    #[error("there is no command in {0:?}")]
    NoCommand(String),
}

/// The event that triggers a handler.
#[derive(Clone, Copy, Debug)]
pub(super) enum Subject<'a> {
    Members(MemberChange),
    Event(&'a str),
    Query(&'a str),
}

impl Handler {
    pub(super) fn command(&self) -> &str {
        &self.command
    }

    pub(super) fn is_for(&self, subject: Subject<'_>) -> bool {
        let fits = |(kind, name): &(String, Option<String>)| {
            kind == subject.kind() && name.as_deref().is_none_or(|name| Some(name) == subject.name())
        };
        self.filters.is_empty() || self.filters.iter().any(fits)
    }
}

impl FromStr for Handler {
    type Err = HandlerError;

    fn from_str(text: &str) -> Result<Self, HandlerError> {
        let (types, command) = text.split_once('=').unwrap_or(("", text));
        if command.trim().is_empty() {
            return Err(HandlerError::NoCommand(text.to_owned()));
        }
        let mut filters = Vec::new();
        for word in types.split(',') {
            if matches!(word, "*") || types.is_empty() {
                return Ok(Self { filters: Vec::new(), command: command.to_owned() });
            }
            let (kind, name) = word.split_once(':').map_or((word, None), |(kind, name)| (kind, Some(name)));
            let is_known = match name {
                Some(_) => matches!(kind, "user" | "query"),
                None => {
                    matches!(kind, "user" | "query") || MemberChange::ALL.iter().any(|it| it.name() == kind)
                }
            };
            if !is_known {
                return Err(HandlerError::Type(word.to_owned()));
            }
            filters.push((kind.to_owned(), name.filter(|name| !name.is_empty()).map(str::to_owned)));
        }
        Ok(Self { filters, command: command.to_owned() })
    }
}

impl Subject<'_> {
    /// The value of `SERF_EVENT`.
    pub(super) fn kind(&self) -> &'static str {
        match self {
            Self::Members(change) => change.name(),
            Self::Event(_) => "user",
            Self::Query(_) => "query",
        }
    }

    fn name(&self) -> Option<&str> {
        match self {
            Self::Members(_) => None,
            Self::Event(name) | Self::Query(name) => Some(name),
        }
    }
}
