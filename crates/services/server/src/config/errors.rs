//! Collects the errors in a configuration, and suggests corrections for misspelled names.

use std::cell::Cell;

use ovid_agent::Mistake;

use super::finding::{Finding, LineIndex};
use super::tree::{Member, Node};

/// The errors found so far.
pub(super) struct ErrorList<'a> {
    line_index: &'a LineIndex<'a>,
    pub(super) findings: Vec<Finding>,
    /// The number of name comparisons made for suggestions so far.
    compared: Cell<usize>,
}

impl<'a> ErrorList<'a> {
    pub(super) fn new(line_index: &'a LineIndex<'a>) -> Self {
        Self { line_index, findings: Vec::new(), compared: Cell::new(0) }
    }

    /// Records an error at the offset `at`.
    pub(super) fn report(&mut self, at: usize, field: &[&str], what: impl Into<String>) {
        self.findings.push(self.line_index.finding(at, field, what));
    }

    /// The number of errors so far.
    pub(super) fn count(&self) -> usize {
        self.findings.len()
    }

    /// Converts a node to JSON, reporting any values that JSON cannot represent.
    pub(super) fn json(&mut self, node: &Node, field: &mut Vec<String>) -> serde_json::Value {
        node.json(self.line_index, field, &mut self.findings)
    }

    /// Records an error at the field that `mistake` names. The error points at the field's value if `value`
    /// is true, and otherwise at its key. If the field is missing, the error points at its innermost existing
    /// parent.
    pub(super) fn report_in(&mut self, member: &Member, mistake: &Mistake, value: bool) {
        let (mut at, mut node) = (member.at, &member.node);
        for part in &mistake.field {
            let Some(inner) = node.member(part) else { break };
            at = if value { inner.node.at } else { inner.at };
            node = &inner.node;
        }
        let field: Vec<&str> =
            std::iter::once(member.name.as_str()).chain(mistake.field.iter().map(String::as_str)).collect();
        self.report(at, &field, mistake.what.clone());
    }

    /// Reports each field of a table whose name is not in `known`.
    pub(super) fn report_unknown_fields(&mut self, members: &[Member], field: &[&str], known: &[&str]) {
        for member in members.iter().filter(|member| !known.contains(&member.name.as_str())) {
            let suggestion = self.suggestion(&member.name, known.iter().copied());
            let field: Vec<&str> = field.iter().copied().chain([member.name.as_str()]).collect();
            self.report(
                member.at,
                &field,
                format!("unknown field{suggestion}; expected one of {}", known.join(", ")),
            );
        }
    }

    /// Like [`ErrorList::suggestion`], with all entry names as candidates.
    pub(super) fn suggest_agent(&self, name: &str, root: &Node) -> String {
        self.suggestion(name, root.members().unwrap_or_default().iter().map(|member| member.name.as_str()))
    }

    /// Returns ` (do you mean "..."?)` with the most similar known name, or an empty string if none is
    /// similar.
    pub(super) fn suggestion<'n>(&self, name: &str, known: impl Iterator<Item = &'n str>) -> String {
        if self.findings.len() >= SUGGESTIONS_MAX || self.compared.get() >= COMPARED_MAX {
            return String::new();
        }
        let wanted = name.to_lowercase();
        let distance = |known: &str| strsim::damerau_levenshtein(&wanted, &known.to_lowercase());
        // Skip long names: they are expensive to compare and unlikely to be typos.
        let candidates = known.filter(|known| known.len().max(name.len()) <= 64);
        let candidates = candidates.inspect(|_| self.compared.set(self.compared.get() + 1));
        let nearest = candidates.map(|known| (distance(known), known)).min();
        match nearest {
            Some((distance, known)) if distance <= known.chars().count() / 3 => {
                format!(" (do you mean {known:?}?)")
            }
            _ => String::new(),
        }
    }
}

/// Only this many errors get a suggestion. Each suggestion requires a comparison with every known name, and
/// is of little use once there are so many errors.
const SUGGESTIONS_MAX: usize = 200;
/// The total budget of name comparisons. Once it is spent, further errors get no suggestion.
const COMPARED_MAX: usize = 200_000;
