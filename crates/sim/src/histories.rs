//! The histories of the keys of a key-value store, and the check that they are linearizable.

use std::collections::BTreeMap;

use crate::linear::{CallId, History, Register, RegisterInput, RegisterOutput, Verdict};

/// What clients have asked about each key, and the answers that they got.
#[derive(Default)]
pub struct Histories {
    keys: BTreeMap<String, Key>,
}

/// Identifies a command in these histories.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Asked {
    key: String,
    call: CallId,
}

/// The history of one key.
#[derive(Default)]
struct Key {
    history: History<Register>,
    /// The length of the history at the last check.
    checked_len: usize,
    /// Whether that check exceeded its limit.
    undecided: bool,
}

impl Histories {
    /// Records a command (`put <key> <value>`, `get <key>`, `delete <key>`). `None` if it is another one.
    pub fn ask(&mut self, command: &str) -> Option<Asked> {
        let (key, input) = RegisterInput::of_command(command)?;
        let call = self.keys.entry(key.clone()).or_default().history.ask(input);
        Some(Asked { key, call })
    }

    /// Records an answer. If the client does not know the result, the call has no response.
    pub fn answer(&mut self, asked: &Asked, answer: &str) {
        if let (Some(output), Some(key)) = (RegisterOutput::of_answer(answer), self.keys.get_mut(&asked.key))
        {
            key.history.answer(asked.call, output);
        }
    }

    /// Checks the histories that have grown enough since their last check, or all of them if `at_once` is set.
    pub fn check(&mut self, at_once: bool) -> Result<(), String> {
        self.keys.iter_mut().try_for_each(|(name, key)| key.check(name, at_once, WORK_MAX))
    }

    /// Describes the keys whose last check exceeded its limit.
    pub fn undecided(&self) -> Option<String> {
        let mut undecided = self.keys.iter().filter(|(_, key)| key.undecided);
        let (name, key) = undecided.next()?;
        let (len, more) = (key.checked_len, undecided.count());
        let more = if more == 0 { String::new() } else { format!(", nor for {more} other keys") };
        Some(format!(
            "the work limit was reached before an order was found for the {len} questions and answers about {name}{more}"
        ))
    }
}

impl Key {
    /// Checks the history if it has grown by an eighth or `at_once` is set. If a check exceeded its limit,
    /// the next one is at the end.
    fn check(&mut self, name: &str, at_once: bool, work_max: u64) -> Result<(), String> {
        let len = self.history.len();
        let may_wait = self.undecided || len < self.checked_len + (self.checked_len / 8).max(16);
        if !at_once && may_wait {
            return Ok(());
        }
        self.checked_len = len;
        let verdict = self.history.check(work_max.saturating_mul((len as u64 / LEN_USUAL).max(1)));
        self.undecided = verdict == Verdict::Undecided;
        match verdict {
            Verdict::Linearizable | Verdict::Undecided => Ok(()),
            Verdict::NotLinearizable(call) => Err(format!(
                "no order of the calls explains the answer to {:?} of {name}: {:?}",
                self.history.input(call),
                self.history.output(call),
            )),
        }
    }
}

/// The work limit for the history of one key: thousands of times the usual work. Longer histories have a
/// proportionally higher limit.
const WORK_MAX: u64 = 200_000;
/// The usual length of the history of one key.
const LEN_USUAL: u64 = 400;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_history_that_exceeds_the_work_limit_is_undecided() {
        let mut key = Key::default();
        // Any of these writes may have been the last one, and none of them explains the value that was read.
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
        let undecided = histories.undecided().expect("it says so");
        assert!(undecided.ends_with("for the 42 questions and answers about k"), "{undecided}");
    }

    #[test]
    fn a_key_that_could_be_judged_in_the_end_is_decided() {
        let mut key = Key { undecided: true, ..Key::default() };
        let call = key.history.ask(RegisterInput::Get);
        key.history.answer(call, RegisterOutput::Nothing);
        assert_eq!(key.check("k", false, WORK_MAX), Ok(()));
        assert!(key.undecided, "it is checked again only in the end");
        assert_eq!(key.check("k", true, WORK_MAX), Ok(()));
        assert!(!key.undecided);
    }
}
