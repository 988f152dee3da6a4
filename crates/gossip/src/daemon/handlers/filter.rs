//! Which handler is for which event: `[TYPE[,TYPE]=]COMMAND`.

use std::str::FromStr;

use thiserror::Error;

use super::MemberChange;

/// A command, and what it is for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Handler {
    /// With the name of an event or a query, if it is only for that. No entry means everything.
    filters: Vec<(String, Option<String>)>,
    command: String,
}

/// A text that is not a handler.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum HandlerError {
    #[error(
        "{0:?} is no type of event; known are {changes}, user, user:NAME, query and query:NAME. If it belongs to the command, put `*=` before that",
        changes = MemberChange::ALL.map(MemberChange::name).join(", ")
    )]
    Type(String),
    #[error("there is no command in {0:?}")]
    NoCommand(String),
}

/// What has happened.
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
