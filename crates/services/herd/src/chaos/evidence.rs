//! The evidence of a chaos run: the messages that users wrote and the messages that they saw.

use std::fmt::Write;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use ovid_agent::sorted::SortedMap;
use ovid_testbed::chaos::members::name_of;

use super::groups::Group;
use crate::groups::console::MessageLine;

/// A message that a user wrote or tried to write. Its number is its index in [`Evidence::posts`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Post {
    pub by: usize,
    pub group: usize,
    /// The message that this one replies to, which the author had already seen.
    pub answers: Option<u64>,
    pub sent: Duration,
    /// The time at which the node acknowledged the message.
    pub accepted: Option<Duration>,
}

/// The messages that one browser page of a node's web client showed, in order. The list runs from the opening
/// of the page until the node stopped or the run ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Page {
    pub member: usize,
    pub opened: Duration,
    pub shown: Vec<(Duration, u64)>,
}

/// The latest messages of a group, as listed by one node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Listing {
    pub member: usize,
    pub group: usize,
    /// The time at which the user requested the list.
    pub at: Duration,
    pub messages: Vec<u64>,
}

/// All observations of a run.
#[derive(Clone, Debug, Default)]
pub(crate) struct Evidence {
    pub posts: Vec<Post>,
    pub pages: Vec<Page>,
    pub listings: Vec<Listing>,
}

impl Evidence {
    /// Formats one line per message, with the time at which each page showed it. This helps to debug a
    /// violation.
    pub(crate) fn messages(&self, groups: &[Group]) -> String {
        let mut pages: SortedMap<u64, String> = SortedMap::new();
        for page in &self.pages {
            for (at, number) in &page.shown {
                let text = pages.entry(*number).or_default();
                let _ = write!(text, " {} {:.3}", name_of(page.member), at.as_secs_f64());
            }
        }
        let mut text = String::new();
        for (number, post) in (0..).zip(&self.posts) {
            let (sent, by, group) = (post.sent.as_secs_f64(), name_of(post.by), groups[post.group].title());
            let _ = write!(text, "{sent:.3} s: {by} to {group}: {}; ", text_of(number, post.answers));
            let _ = match post.accepted {
                Some(at) => write!(text, "accepted {:.3}", at.as_secs_f64()),
                None => write!(text, "not accepted"),
            };
            let _ = writeln!(text, "; shown{}", pages.get(&number).map_or(" to nobody", |shown| shown));
        }
        text
    }
}

/// Counts of failed requests.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Counts {
    /// Messages whose request got no response. They may or may not have been written.
    pub unknown: u64,
    /// Messages that could not be sent because the node was down or did not know the recipient yet.
    pub unsent: u64,
}

/// Collects the evidence while the workload runs.
#[derive(Debug, Default)]
pub(crate) struct EvidenceCollector {
    evidence: Mutex<Evidence>,
    counts: Mutex<Counts>,
}

impl EvidenceCollector {
    pub(crate) fn evidence(&self) -> MutexGuard<'_, Evidence> {
        self.evidence.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn counts(&self) -> MutexGuard<'_, Counts> {
        self.counts.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Records a message that is about to be sent, and returns its number.
    pub(crate) fn add_post(&self, post: Post) -> u64 {
        let mut evidence = self.evidence();
        evidence.posts.push(post);
        evidence.posts.len() as u64 - 1
    }

    /// Records that a page was opened, and returns its index in [`Evidence::pages`].
    pub(crate) fn add_page(&self, member: usize, opened: Duration) -> usize {
        let mut evidence = self.evidence();
        evidence.pages.push(Page { member, opened, shown: Vec::new() });
        evidence.pages.len() - 1
    }
}

/// Builds the text of a message from its number and, for a reply, the number of the message that it
/// `answers`.
pub(crate) fn text_of(number: u64, answers: Option<u64>) -> String {
    match answers {
        Some(answered) => format!("#{number} answers #{answered}"),
        None => format!("#{number}"),
    }
}

/// Parses the number from a message's text. Returns `None` if the workload did not write the message.
pub(crate) fn number_of(text: &str) -> Option<u64> {
    text.strip_prefix('#')?.split(' ').next()?.parse().ok()
}

/// Parses the numbers of all messages that the workload wrote.
pub(crate) fn numbers_of(messages: &[MessageLine]) -> Vec<u64> {
    messages.iter().filter_map(|message| number_of(&message.text)).collect()
}
