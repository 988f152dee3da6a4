//! Splits an export into parts that each fit into one log record. A part is a list of *steps*, each of which
//! imports one user or a piece of one conversation.

use std::io::Read;
use std::mem::take;

use anyhow::{Context, bail};

use super::Missing;
use super::plan::{Conversation, Plan};
use super::reader::Lines;
use crate::export::Line;
use crate::service::file_import::{Part, Step, Text};

/// Collects steps, and passes each full part to `deliver`.
pub(super) struct Sender<D> {
    deliver: D,
    part: Part,
    bytes: usize,
}

/// The conversation that is being sent, with the messages of its next step.
struct Open<'p> {
    conversation: &'p Conversation,
    /// The number of members who may see `texts`. They are the first `joined` members in join order.
    joined: usize,
    texts: Vec<Text>,
    bytes: usize,
}

impl<D: FnMut(Part) -> anyhow::Result<()>> Sender<D> {
    pub(super) fn new(deliver: D) -> Self {
        Self { deliver, part: Part::default(), bytes: 0 }
    }

    /// Rereads the file from which `plan` was made, and sends what the chat does not have yet. Returns the
    /// number of messages sent.
    pub(super) fn send(mut self, from: impl Read, plan: &Plan, missing: &Missing) -> anyhow::Result<u64> {
        for account in &missing.accounts {
            self.push(Step::User(account.clone()))?;
        }
        let (mut lines, mut open, mut sent) = (Lines::new(from), None::<Open<'_>>, 0);
        loop {
            let Some((_, Ok(line))) = lines.read()? else { bail!(CHANGED) };
            match line {
                Line::Conversation(line) => {
                    self.close(open)?;
                    let conversation = plan.conversations.get(&line.id);
                    open = conversation.map(|conversation| Open {
                        conversation,
                        joined: 0,
                        texts: Vec::new(),
                        bytes: 0,
                    });
                }
                Line::Message(line) => {
                    let Some(open) = &mut open else { continue };
                    let joined = open.conversation.firsts.partition_point(|first| *first <= line.number);
                    if joined == 0 || missing.known.get(&line.conversation) >= Some(&line.number) {
                        continue;
                    }
                    self.join(open, joined)?;
                    if open.bytes >= PART_BYTES {
                        self.push(open.take_step())?;
                    }
                    let text = plan.text(open.conversation, line).context(CHANGED)?;
                    open.bytes +=
                        text.payload.len() + text.timestamp.len() + text.author_name.len() + TEXT_BYTES;
                    open.texts.push(text);
                    sent += 1;
                }
                Line::End { .. } => break,
                Line::Export(_) | Line::User(_) | Line::Unknown => {}
            }
        }
        self.close(open)?;
        self.flush().map(|()| sent)
    }

    pub(super) fn push(&mut self, step: Step) -> anyhow::Result<()> {
        let bytes = step.bytes();
        if self.bytes + bytes > PART_BYTES {
            self.flush()?;
        }
        self.bytes += bytes;
        self.part.0.push(step);
        Ok(())
    }

    pub(super) fn flush(&mut self) -> anyhow::Result<()> {
        self.bytes = 0;
        if self.part.0.is_empty() { Ok(()) } else { (self.deliver)(take(&mut self.part)) }
    }

    /// Ends the current part if the member count has grown to `joined`. Each part becomes one record, and
    /// servers push all of a record's messages to the members that the conversation has at the end of that
    /// record. Messages from before a join must therefore be in an earlier record.
    fn join(&mut self, open: &mut Open<'_>, joined: usize) -> anyhow::Result<()> {
        if joined > open.joined && !open.texts.is_empty() {
            self.push(open.take_step())?;
            self.flush()?;
        }
        open.joined = joined;
        Ok(())
    }

    fn close(&mut self, open: Option<Open<'_>>) -> anyhow::Result<()> {
        let Some(mut open) = open else { return Ok(()) };
        let all = open.conversation.firsts.len();
        self.join(&mut open, all)?;
        self.push(open.take_step())
    }
}

impl Open<'_> {
    fn take_step(&mut self) -> Step {
        let mut header = self.conversation.header.clone();
        header.members.truncate(self.joined);
        self.bytes = 0;
        Step::Conversation(header, take(&mut self.texts))
    }
}

/// The target size of a part. A part may exceed it by one message of maximum length and still fit into a
/// record.
const PART_BYTES: usize = 128 * 1024;
/// The approximate size of a message, excluding its strings.
const TEXT_BYTES: usize = 32;
const CHANGED: &str = "the file has changed during the import";
