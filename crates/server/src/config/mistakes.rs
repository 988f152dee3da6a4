//! The mistakes in a configuration, as they are found.

use std::cell::Cell;

use ovid_agent::Mistake;

use super::finding::{Finding, Places};
use super::tree::{Member, Node};

/// All mistakes so far.
pub(super) struct Mistakes<'a> {
    places: &'a Places<'a>,
    pub(super) findings: Vec<Finding>,
    /// How many comparisons for near names were made so far.
    compared: Cell<usize>,
}

impl<'a> Mistakes<'a> {
    pub(super) fn new(places: &'a Places<'a>) -> Self {
        Self { places, findings: Vec::new(), compared: Cell::new(0) }
    }

    /// Records a mistake.
    pub(super) fn report(&mut self, at: usize, field: &[&str], what: impl Into<String>) {
        self.findings.push(self.places.finding(at, field, what));
    }

    /// The number of mistakes so far.
    pub(super) fn count(&self) -> usize {
        self.findings.len()
    }

    /// The value as JSON. Values that JSON does not have are reported.
    pub(super) fn json(&mut self, node: &Node, field: &mut Vec<String>) -> serde_json::Value {
        node.json(self.places, field, &mut self.findings)
    }

    /// Records a mistake at the value concerned, at its name, or at the innermost enclosing value that exists.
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

    /// Reports members whose names are not in `known`.
    pub(super) fn unknown_names(&mut self, members: &[Member], field: &[&str], known: &[&str]) {
        for member in members.iter().filter(|member| !known.contains(&member.name.as_str())) {
            let near = self.near(&member.name, known.iter().copied());
            let field: Vec<&str> = field.iter().copied().chain([member.name.as_str()]).collect();
            self.report(member.at, &field, format!("unknown field{near}; known are {}", known.join(", ")));
        }
    }

    /// As [`Mistakes::near`], with the names of all entries.
    pub(super) fn near_agent(&self, name: &str, root: &Node) -> String {
        self.near(name, root.members().unwrap_or_default().iter().map(|member| member.name.as_str()))
    }

    /// ` (do you mean "..."?)` with the most similar name, or an empty text if none is similar.
    pub(super) fn near<'n>(&self, name: &str, known: impl Iterator<Item = &'n str>) -> String {
        if self.findings.len() >= NEAR_NAMES_MAX || self.compared.get() >= COMPARED_MAX {
            return String::new();
        }
        let wanted = name.to_lowercase();
        let distance = |known: &str| strsim::damerau_levenshtein(&wanted, &known.to_lowercase());
        // Long words are expensive to compare, and are hardly a typing error.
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

/// How many mistakes get a search for a near name. Each search compares all names, and with so many mistakes hints do
/// not help.
const NEAR_NAMES_MAX: usize = 200;
/// How many comparisons all searches may make. With very many names not every mistake gets a hint.
const COMPARED_MAX: usize = 200_000;
