//! kafka: logs by key, whose messages have offsets.
//!
//! A message is *known* at an offset if its sender was told so, or if a poll returned it there. Offsets may have gaps.
//! So a poll skips something only if it jumps over an offset with a known message, whenever that became known: a client
//! goes on behind the last message, and never comes back.

mod commits;

use std::collections::BTreeMap;

use serde_json::Value;

use super::{Name, Report, seconds};
use crate::history::{Finding, KafkaAnswer, KafkaCall, Operation, Outcome, Verdict};

type KafkaOperation = Operation<KafkaCall, KafkaAnswer>;

/// Checks that no acknowledged message is lost, unseen or doubled, that no poll skips a message or goes back, and that
/// committed offsets do not go back.
pub fn kafka(history: &[KafkaOperation]) -> Verdict {
    let mut report = Report::default();
    let mut logs: BTreeMap<&str, Log> = BTreeMap::new();
    for (place, operation) in history.iter().enumerate() {
        if let KafkaCall::Send { key, message } = &operation.call {
            logs.entry(key).or_default().sends.insert(message.into(), place);
        }
    }
    for (place, operation) in history.iter().enumerate() {
        match (&operation.call, operation.answer()) {
            (KafkaCall::Send { key, message }, Some(KafkaAnswer::Sent { offset })) => {
                logs.entry(key).or_default().learn(&mut report, history, (key, *offset, message), place);
            }
            (KafkaCall::Poll { last, .. }, Some(KafkaAnswer::Polled { messages })) => {
                for (key, messages) in messages {
                    let log = logs.entry(key).or_default();
                    for (offset, message) in messages {
                        log.learn(&mut report, history, (key, *offset, message), place);
                    }
                }
                if *last {
                    for log in logs.values_mut() {
                        log.was_read_at_the_end = true;
                    }
                }
            }
            (KafkaCall::Commit { .. }, Some(KafkaAnswer::Committed))
            | (KafkaCall::ListCommitted { .. }, Some(KafkaAnswer::Offsets(_)))
            | (_, None) => {}
            (_, Some(_)) => report.mistake("wrong type", || Finding {
                what: format!("n{} answered client {} with another type.", operation.node, operation.client),
                operations: vec![place],
            }),
        }
    }
    for (place, operation) in history.iter().enumerate() {
        check_poll(&mut report, history, &logs, (place, operation));
    }
    check_order_of_sends(&mut report, history);
    for (key, log) in &logs {
        log.find_unseen(&mut report, history, key);
    }
    commits::check(&mut report, history);
    let messages = logs.values().map(|log| log.messages.len()).sum::<usize>();
    if messages == 0 {
        report.gap("No message was acknowledged or polled.", Vec::new());
    }
    report.figure("keys", logs.len());
    report.figure("messages", messages);
    report.verdict()
}

/// What is known about the messages of one key.
#[derive(Default)]
struct Log {
    /// Who sent each message.
    sends: BTreeMap<Name, usize>,
    messages: BTreeMap<u64, Known>,
    offsets: BTreeMap<Name, u64>,
    was_read_at_the_end: bool,
}

/// A message at its offset.
struct Known {
    message: Name,
    /// The operation that showed it first.
    by: usize,
    polled_by: Option<usize>,
}

impl Log {
    /// Notes that `place` shows this message at this offset of this key.
    fn learn(
        &mut self,
        report: &mut Report,
        history: &[KafkaOperation],
        (key, offset, message): (&str, u64, &Value),
        place: usize,
    ) {
        let (operation, name) = (&history[place], Name::from(message));
        let polled_by = matches!(operation.call, KafkaCall::Poll { .. }).then_some(place);
        let told = || {
            let verb = if polled_by.is_some() { "polled" } else { "sent" };
            let Operation { client, node, .. } = operation;
            format!(
                "Client {client} {verb} {message} at offset {offset} of key {key} on n{node} at {}",
                operation.answered()
            )
        };
        let send = self.sends.get(&name).map(|send| (*send, &history[*send]));
        match send {
            Some((_, send)) if send.begun_ns > operation.over_ns() => {
                report
                    .mistake("invented", || finding(format!("{}, before anybody sent it.", told()), [place]));
            }
            Some((send, Operation { outcome: Outcome::Failed(why), .. })) => report
                .mistake("refused", || {
                    finding(format!("{}, although a node had refused it ({why}).", told()), [place, send])
                }),
            Some(_) => {}
            None => {
                report
                    .mistake("invented", || finding(format!("{}, which nobody had sent.", told()), [place]));
            }
        }
        let first = *self.offsets.entry(name.clone()).or_insert(offset);
        if first != offset
            && let Some(other) = self.messages.get(&first)
        {
            report.mistake("doubled", || {
                finding(format!("{}, but it was at offset {first} before.", told()), [place, other.by])
            });
        }
        let known =
            self.messages.entry(offset).or_insert(Known { message: name.clone(), by: place, polled_by });
        if known.message == name {
            known.polled_by = known.polled_by.or(polled_by);
        } else {
            report.mistake("two messages at one offset", || {
                finding(format!("{}, but another message was there before.", told()), [place, known.by])
            });
        }
    }

    /// Finds acknowledged messages that no poll returned.
    fn find_unseen(&self, report: &mut Report, history: &[KafkaOperation], key: &str) {
        let highest = self.messages.iter().rfind(|(_, known)| known.polled_by.is_some());
        for (offset, known) in self.messages.iter().filter(|(_, known)| known.polled_by.is_none()) {
            let Operation { client, node, .. } = &history[known.by];
            let sent = format!(
                "n{node} acknowledged a message of client {client} at {}, at offset {offset} of key {key}",
                history[known.by].answered()
            );
            match highest {
                Some((behind, poll)) if behind > offset => report.mistake("lost", || {
                    let by = poll.polled_by.unwrap_or(poll.by);
                    finding(
                        format!("{sent}. No poll returned it, but one returned offset {behind}."),
                        [known.by, by],
                    )
                }),
                _ if self.was_read_at_the_end => report.mistake("unseen", || {
                    finding(format!("{sent}. No poll returned it, not even at the end."), [known.by])
                }),
                _ => report.gap(format!("{sent}. Nobody polled everything at the end."), vec![known.by]),
            }
        }
    }
}

/// Checks that the messages of a poll begin where it asked, go up, and leave out none.
fn check_poll(
    report: &mut Report,
    history: &[KafkaOperation],
    logs: &BTreeMap<&str, Log>,
    (place, operation): (usize, &KafkaOperation),
) {
    let (KafkaCall::Poll { offsets, .. }, Some(KafkaAnswer::Polled { messages })) =
        (&operation.call, operation.answer())
    else {
        return;
    };
    let Operation { client, node, .. } = operation;
    for (key, messages) in messages {
        let from = offsets.get(key).copied();
        let mut next = from;
        for (number, (offset, _)) in messages.iter().enumerate() {
            let told = || {
                format!(
                    "Client {client} polled offset {offset} of key {key} from n{node} at {}",
                    operation.answered()
                )
            };
            let before = || match (number.checked_sub(1), from) {
                (Some(last), _) => format!("after offset {}", messages[last].0),
                (None, from) => format!("although it asked for {} and on", from.unwrap_or_default()),
            };
            if next.is_some_and(|next| *offset < next) {
                report.mistake("backward", || finding(format!("{}, {}.", told(), before()), [place]));
            } else if let Some((skipped, known)) =
                next.and_then(|next| logs.get(key.as_str())?.messages.range(next..*offset).next())
            {
                report.mistake("skipped", || {
                    let shown = &history[known.by];
                    let why = format!("n{} had a message at offset {skipped}", shown.node);
                    finding(
                        format!("{}, {}. But {why}, as of {}.", told(), before(), shown.answered()),
                        [place, known.by],
                    )
                });
            }
            next = offset.checked_add(1);
        }
    }
}

/// Checks that the messages that one client sends to one key get ascending offsets.
fn check_order_of_sends(report: &mut Report, history: &[KafkaOperation]) {
    let mut last: BTreeMap<(u32, &str), (u64, usize)> = BTreeMap::new();
    for (place, operation) in history.iter().enumerate() {
        if let (KafkaCall::Send { key, .. }, Some(KafkaAnswer::Sent { offset })) =
            (&operation.call, operation.answer())
        {
            let before = last.insert((operation.client, key), (*offset, place));
            if let Some((higher, earlier)) = before.filter(|(before, _)| before >= offset) {
                report.mistake("backward", || {
                    let Operation { client, node, .. } = operation;
                    let when = seconds(history[earlier].over_ns());
                    let what = format!(
                        "n{node} gave client {client} offset {offset} of key {key} at {}, after offset {higher} at {when}.",
                        operation.answered()
                    );
                    finding(what, [place, earlier])
                });
            }
        }
    }
}

fn finding<const N: usize>(what: String, operations: [usize; N]) -> Finding {
    Finding { what, operations: operations.to_vec() }
}

#[cfg(test)]
mod tests;
