//! A model of one key of a key-value store.

use super::Model;

/// An object that holds one value or none.
#[derive(Clone, Copy, Debug)]
pub struct Register;

/// The operations on a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RegisterInput {
    /// Sets the value.
    Put(String),
    /// Reads the value.
    Get,
    /// Deletes the value.
    Delete,
}

/// The responses to these operations.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RegisterOutput {
    /// The value was set or deleted.
    Done,
    /// The value that was read.
    Value(String),
    /// There is no value, or there was none to delete.
    Nothing,
}

impl RegisterInput {
    /// Parses a client command (`put <key> <value>`, `get <key>` or `delete <key>`) into its key and
    /// operation.
    pub fn of_command(line: &str) -> Option<(String, Self)> {
        let mut words = line.split(' ');
        let (verb, key, value) = (words.next()?, words.next()?, words.next());
        let input = match (verb, value) {
            ("put", Some(value)) => Self::Put(value.to_owned()),
            ("get", None) => Self::Get,
            ("delete", None) => Self::Delete,
            _ => return None,
        };
        Some((key.to_owned(), input))
    }
}

impl RegisterOutput {
    /// Parses a client's reply. Returns `None` if the outcome is unknown or the store rejected the operation.
    pub fn of_answer(line: &str) -> Option<Self> {
        match line.split_once(' ') {
            None if line == "ok" => Some(Self::Done),
            None if line == "nothing" => Some(Self::Nothing),
            Some(("value", value)) => Some(Self::Value(value.to_owned())),
            _ => None,
        }
    }
}

impl Model for Register {
    type State = Option<String>;
    type Input = RegisterInput;
    type Output = RegisterOutput;

    fn start() -> Option<String> {
        None
    }

    fn step(
        state: &Option<String>,
        input: &RegisterInput,
        output: Option<&RegisterOutput>,
    ) -> Option<Option<String>> {
        let (next, truth) = match (input, state) {
            (RegisterInput::Put(value), _) => (Some(value.clone()), RegisterOutput::Done),
            (RegisterInput::Get, Some(value)) => (state.clone(), RegisterOutput::Value(value.clone())),
            (RegisterInput::Delete, Some(_)) => (None, RegisterOutput::Done),
            (RegisterInput::Get | RegisterInput::Delete, None) => (None, RegisterOutput::Nothing),
        };
        output.is_none_or(|output| *output == truth).then_some(next)
    }

    fn only_reads(input: &RegisterInput, output: &RegisterOutput) -> bool {
        matches!((input, output), (RegisterInput::Get, _) | (RegisterInput::Delete, RegisterOutput::Nothing))
    }

    fn forgets_the_past(_: &RegisterInput) -> bool {
        true
    }
}
