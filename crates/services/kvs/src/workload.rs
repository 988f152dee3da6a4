//! The HTTP workload of simulations and chaos runs, and the model that checks the responses.
//!
//! Calls and replies are represented as lines of text, so that HTTP clients and text clients share one
//! history per key. Every written value is unique, so the model can treat a compare-and-swap on an index as a
//! compare-and-swap on the value that was read with that index.

use std::fmt;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use ovid_agent::rng::Rng;
use ovid_sim::linear::{Model, Register, RegisterInput, RegisterOutput};
use serde_json::Value;

/// A register with compare-and-swap.
pub(crate) struct CasRegister;

#[derive(Clone, PartialEq, Eq)]
pub(crate) enum Call {
    Register(RegisterInput),
    /// `erase KEY`: a delete that does not tell whether the key existed.
    Erase,
    /// `swap KEY NEW OLD INDEX`, with `-` for no value. The reply is `ok`, or `nothing` after a conflict.
    Swap {
        old: Option<String>,
        new: String,
    },
}

impl Call {
    /// Parses a command into its key and call.
    pub(crate) fn of_command(line: &str) -> Option<(String, Self)> {
        match line.split(' ').collect::<Vec<_>>()[..] {
            ["erase", key] => Some((key.to_owned(), Self::Erase)),
            ["swap", key, new, old, _] => {
                let old = (old != "-").then(|| old.to_owned());
                Some((key.to_owned(), Self::Swap { old, new: new.to_owned() }))
            }
            _ => RegisterInput::of_command(line).map(|(key, input)| (key, Self::Register(input))),
        }
    }
}

impl fmt::Debug for Call {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Register(input) => input.fmt(f),
            Self::Erase => f.write_str("Erase"),
            Self::Swap { old, new } => write!(f, "Swap({old:?} to {new:?})"),
        }
    }
}

impl Model for CasRegister {
    type State = Option<String>;
    type Input = Call;
    type Output = RegisterOutput;

    fn start() -> Option<String> {
        None
    }

    fn step(state: &Option<String>, call: &Call, output: Option<&RegisterOutput>) -> Option<Option<String>> {
        match (call, output) {
            (Call::Register(input), _) => Register::step(state, input, output),
            (Call::Erase, _) => Some(None),
            // Treat a swap with an unknown outcome as a put that may have happened. This accepts a few
            // invalid histories, but keeps the search fast.
            (Call::Swap { new, .. }, None) => Some(Some(new.clone())),
            (Call::Swap { old, new }, Some(RegisterOutput::Done)) => {
                (state == old).then(|| Some(new.clone()))
            }
            (Call::Swap { old, .. }, Some(_)) => (state != old).then(|| state.clone()),
        }
    }

    fn only_reads(call: &Call, output: &RegisterOutput) -> bool {
        match call {
            Call::Register(input) => Register::only_reads(input, output),
            Call::Erase => false,
            Call::Swap { .. } => *output != RegisterOutput::Done,
        }
    }

    fn forgets_the_past(_: &Call) -> bool {
        true
    }
}

/// A user of the client port.
#[derive(Debug, Default)]
pub(crate) struct HttpUser {
    /// The key, value and index that the last command has read.
    read: Option<(String, String, u64)>,
}

impl HttpUser {
    /// Picks a command. `value` must not have been written before.
    pub(crate) fn command(&self, key: &str, value: &str, rng: &mut Rng) -> String {
        match (rng.below(10), &self.read) {
            (0..7, Some((key, old, index))) => format!("swap {key} {value} {old} {index}"),
            (0..7, None) => format!("get {key}"),
            (7..9, _) => format!("put {key} {value}"),
            _ => format!("erase {key}"),
        }
    }

    /// The method, target and body of a command.
    pub(crate) fn request(command: &str) -> (&'static str, String, String) {
        match command.split(' ').collect::<Vec<_>>()[..] {
            ["get", key] => ("GET", format!("/v1/kv/{key}"), String::new()),
            ["put", key, value] => ("PUT", format!("/v1/kv/{key}"), value.to_owned()),
            ["swap", key, value, _, index] => ("PUT", format!("/v1/kv/{key}?cas={index}"), value.to_owned()),
            ["erase", key] => ("DELETE", format!("/v1/kv/{key}"), String::new()),
            _ => unreachable!("not a command for the client port: {command}"),
        }
    }

    /// Converts the response to a command into a line. Dots at the end of a value are padding.
    pub(crate) fn reply(&mut self, command: &str, status: u16, body: &[u8]) -> String {
        self.read = None;
        let text = String::from_utf8_lossy(body);
        match (command.strip_prefix("get "), status, &*text) {
            (None, 200, "true") => "ok".to_owned(),
            (None, 200, "false") => "nothing".to_owned(),
            (Some(key), 404, "") => {
                self.read = Some((key.to_owned(), "-".to_owned(), 0));
                "nothing".to_owned()
            }
            (Some(key), 200, _) => {
                let entries: Value = serde_json::from_slice(body).unwrap_or_default();
                let value =
                    STANDARD.decode(entries[0]["Value"].as_str().unwrap_or_default()).unwrap_or_default();
                let value = String::from_utf8_lossy(&value).trim_end_matches('.').to_owned();
                let index = entries[0]["ModifyIndex"].as_u64().unwrap_or_default();
                self.read = Some((key.to_owned(), value.clone(), index));
                format!("value {value}")
            }
            (_, 507, _) => format!("error {text}"),
            (_, 429 | 503 | 504, _) => format!("unknown {text}"),
            _ => format!("status {status} with {text:?}"),
        }
    }
}
