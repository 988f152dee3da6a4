//! What people have written, and what they have seen.

use std::collections::BTreeMap;
use std::fmt::Write;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use ovid_testbed::chaos::members::name_of;

use super::groups::Group;
use crate::groups::console::MessageLine;

/// A message, which a person has written or tried to write. Its number is its place in [`Evidence::posts`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Post {
    pub by: usize,
    pub group: usize,
    /// The message that it answers. Its author had seen that.
    pub answers: Option<u64>,
    pub sent: Duration,
    /// When the node has said that the message is written.
    pub accepted: Option<Duration>,
}

/// Messages that a page has shown, in this order, from its opening until its node or the run has ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Page {
    pub member: usize,
    pub opened: Duration,
    pub shown: Vec<(Duration, u64)>,
}

/// The last messages of a group, as a node has listed them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Listing {
    pub member: usize,
    pub group: usize,
    /// When the person has asked.
    pub at: Duration,
    pub messages: Vec<u64>,
}

/// All that is known of a run.
#[derive(Clone, Debug, Default)]
pub struct Evidence {
    pub posts: Vec<Post>,
    pub pages: Vec<Page>,
    pub listings: Vec<Listing>,
}

impl Evidence {
    /// All messages as text, one a line, and when each page has shown them, for those who look for the cause of a violation.
    pub fn messages(&self, groups: &[Group]) -> String {
        let mut pages: BTreeMap<u64, String> = BTreeMap::new();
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

/// The outcomes of requests.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    /// Messages without an answer, which may have been written.
    pub unknown: u64,
    /// Messages that could not be sent, as the node did not run, or did not know the other person yet.
    pub unsent: u64,
}

/// Collects the evidence while people write.
#[derive(Debug, Default)]
pub struct Ledger {
    evidence: Mutex<Evidence>,
    counts: Mutex<Counts>,
}

impl Ledger {
    pub fn evidence(&self) -> MutexGuard<'_, Evidence> {
        self.evidence.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn counts(&self) -> MutexGuard<'_, Counts> {
        self.counts.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Notes a message that is about to be sent. Returns its number.
    pub fn add_post(&self, post: Post) -> u64 {
        let mut evidence = self.evidence();
        evidence.posts.push(post);
        evidence.posts.len() as u64 - 1
    }

    /// Notes that a page is open. Returns its place in [`Evidence::pages`].
    pub fn add_page(&self, member: usize, opened: Duration) -> usize {
        let mut evidence = self.evidence();
        evidence.pages.push(Page { member, opened, shown: Vec::new() });
        evidence.pages.len() - 1
    }
}

/// The text of a message.
pub fn text_of(number: u64, answers: Option<u64>) -> String {
    match answers {
        Some(answered) => format!("#{number} answers #{answered}"),
        None => format!("#{number}"),
    }
}

/// The number of a message with this text, if it is one of this run.
pub fn number_of(text: &str) -> Option<u64> {
    text.strip_prefix('#')?.split(' ').next()?.parse().ok()
}

/// The numbers of messages.
pub fn numbers_of(messages: &[MessageLine]) -> Vec<u64> {
    messages.iter().filter_map(|message| number_of(&message.text)).collect()
}
