//! Per-key histories of a key-value store, and their linearizability check.

use std::collections::BTreeMap;
use std::fmt::Debug;

use crate::linear::{CallId, History, Model, Register, RegisterInput, RegisterOutput, Verdict};

/// The histories of a store that has `put`, `get` and `delete`.
pub type Histories = HistoriesOf<Register>;

/// The invocations and responses that clients have observed, by key.
pub struct HistoriesOf<M: Model> {
    keys: BTreeMap<String, Key<M>>,
}

/// Identifies a recorded invocation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Asked {
    key: String,
    call: CallId,
}

/// The history of one key.
struct Key<M: Model> {
    history: History<M>,
    /// The length of the history at the last check.
    checked_len: usize,
    /// Whether the last check exceeded its work limit.
    undecided: bool,
}

impl<M: Model> Default for HistoriesOf<M> {
    fn default() -> Self {
        Self { keys: BTreeMap::new() }
    }
}

impl<M: Model> Default for Key<M> {
    fn default() -> Self {
        Self { history: History::default(), checked_len: 0, undecided: false }
    }
}

impl Histories {
    /// Records the invocation of a command (`put <key> <value>`, `get <key>` or `delete <key>`). Returns
    /// `None` for any other command.
    pub fn ask(&mut self, command: &str) -> Option<Asked> {
        let (key, input) = RegisterInput::of_command(command)?;
        Some(self.invoke(key, input))
    }
}

impl<M: Model<Input: Debug, Output = RegisterOutput>> HistoriesOf<M> {
    /// Records the invocation of an operation on `key`.
    pub fn invoke(&mut self, key: String, input: M::Input) -> Asked {
        let call = self.keys.entry(key.clone()).or_default().history.ask(input);
        Asked { key, call }
    }

    /// Adds a response to the history. If it says that the outcome is unknown, the call stays pending.
    pub fn answer(&mut self, asked: &Asked, answer: &str) {
        if let (Some(output), Some(key)) = (RegisterOutput::of_answer(answer), self.keys.get_mut(&asked.key))
        {
            key.history.answer(asked.call, output);
        }
    }

    /// Checks the histories that have grown enough since their last check, or all histories if `force` is
    /// set.
    pub fn check(&mut self, force: bool) -> Result<(), String> {
        self.keys.iter_mut().try_for_each(|(name, key)| key.check(name, force, WORK_MAX))
    }

    /// Describes the keys whose last check exceeded the work limit.
    pub fn undecided(&self) -> Option<String> {
        let mut undecided = self.keys.iter().filter(|(_, key)| key.undecided);
        let (name, key) = undecided.next()?;
        let (len, more) = (key.checked_len, undecided.count());
        let more = if more == 0 { String::new() } else { format!(", nor for {more} other keys") };
        Some(format!(
            "the work limit was reached before a linearization was found for the {len} invocations and \
             responses of key {name}{more}"
        ))
    }
}

impl<M: Model<Input: Debug, Output: Debug>> Key<M> {
    /// Checks the history if it has grown by an eighth or `force` is set. After a check has exceeded the work
    /// limit, only a forced check runs.
    fn check(&mut self, name: &str, force: bool, work_max: u64) -> Result<(), String> {
        let len = self.history.len();
        let may_wait = self.undecided || len < self.checked_len + (self.checked_len / 8).max(16);
        if !force && may_wait {
            return Ok(());
        }
        self.checked_len = len;
        let verdict = self.history.check(work_max.saturating_mul((len as u64 / LEN_USUAL).max(1)));
        self.undecided = verdict == Verdict::Undecided;
        match verdict {
            Verdict::Linearizable | Verdict::Undecided => Ok(()),
            Verdict::NotLinearizable(call) => Err(format!(
                "not linearizable: {:?} of {name} returned {:?}",
                self.history.input(call),
                self.history.output(call),
            )),
        }
    }
}

/// The work limit for a history of typical length. It is thousands of times what such a check usually needs,
/// and is scaled up for longer histories.
const WORK_MAX: u64 = 200_000;
/// The typical length of one key's history.
const LEN_USUAL: u64 = 400;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_history_that_exceeds_the_work_limit_is_undecided() {
        let mut key = Key::<Register>::default();
        // No write wrote the value that is read, so the search has to try every order of the writes before it
        // can fail.
        let puts: Vec<CallId> =
            (0..20).map(|number| key.history.ask(RegisterInput::Put(number.to_string()))).collect();
        let read = key.history.ask(RegisterInput::Get);
        for put in puts {
            key.history.answer(put, RegisterOutput::Done);
        }
        key.history.answer(read, RegisterOutput::Value("never".to_owned()));
        assert_eq!(key.check("k", true, 1_000), Ok(()));
        assert!(key.undecided);
        let histories = Histories { keys: [("k".to_owned(), key)].into() };
        let undecided = histories.undecided().expect("the key is reported as undecided");
        assert!(undecided.ends_with("for the 42 invocations and responses of key k"), "{undecided}");
    }

    #[test]
    fn a_successful_final_check_clears_undecided() {
        let mut key = Key::<Register> { undecided: true, ..Key::default() };
        let call = key.history.ask(RegisterInput::Get);
        key.history.answer(call, RegisterOutput::Nothing);
        assert_eq!(key.check("k", false, WORK_MAX), Ok(()));
        assert!(key.undecided, "only a forced check runs again");
        assert_eq!(key.check("k", true, WORK_MAX), Ok(()));
        assert!(!key.undecided);
    }
}
