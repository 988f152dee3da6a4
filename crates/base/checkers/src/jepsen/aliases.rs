//! Numeric aliases for values the checkers cannot represent. Checkers need integer keys and values, and a
//! node for each operation. A Jepsen history may have any keys and values, and usually names no nodes.
//!
//! Aliases come from reserved ranges of numbers, so that they can be recognized in the text of a finding and
//! replaced with the original values.

use std::collections::BTreeMap;

use serde_json::Value;

#[derive(Default)]
pub(super) struct Aliases {
    numbers: BTreeMap<String, u64>,
    texts: Vec<String>,
}

impl Aliases {
    /// Maps each distinct value to a distinct number below 2^63. A small integer maps to itself.
    pub(super) fn number(&mut self, value: &Value) -> u64 {
        value.as_u64().filter(|number| *number < FIRST_VALUE).unwrap_or_else(|| {
            *self.numbers.entry(value.to_string()).or_insert_with_key(|text| {
                self.texts.push(text.clone());
                FIRST_VALUE + self.texts.len() as u64 - 1
            })
        })
    }

    /// Replaces the aliases in `text`.
    pub(super) fn restore(&self, mut text: &str) -> String {
        let mut restored = String::new();
        while let Some(start) = text.find(|letter: char| letter.is_ascii_digit()) {
            restored += &text[..start];
            let after = text[start..].trim_start_matches(|letter: char| letter.is_ascii_digit());
            let digits = &text[start..text.len() - after.len()];
            let number: u64 = digits.parse().unwrap_or_default();
            let index = number.checked_sub(FIRST_VALUE).and_then(|index| usize::try_from(index).ok());
            if let Some(original) = index.and_then(|index| self.texts.get(index)) {
                restored += original;
            } else if number >= u64::from(FIRST_NODE) && restored.ends_with('n') {
                restored.pop();
                match [" on ", " at "].iter().find_map(|word| restored.strip_suffix(word)) {
                    Some(before) => restored.truncate(before.len()),
                    None => restored += "a node",
                }
            } else {
                restored += digits;
            }
            text = after;
        }
        restored + text
    }
}

/// A placeholder node for a process whose node is not recorded. Each such process gets a different one.
pub(super) fn unknown_node(process: u32) -> u32 {
    FIRST_NODE.saturating_add(process)
}

const FIRST_VALUE: u64 = 9_000_000_000_000_000_000;
const FIRST_NODE: u32 = 4_000_000_000;
