//! The checker for the `kafka` workload. The workload has one append-only log per key, and each message has
//! an offset in its log.
//!
//! A message is *known* at an offset if a send was acknowledged with that offset, or if a poll returned the
//! message there. Offsets may have gaps, so a poll counts as a skip only if it jumps over the offset of a
//! known message. It counts as a skip even if the message became known only after the poll, because a client
//! continues after the last message it polled and never goes back.

mod commits;

use ovid_agent::sorted::SortedMap;
use serde_json::Value;

use super::{OrderedValue, Report, seconds};
use crate::history::{Finding, KafkaAnswer, KafkaCall, Operation, Outcome, Verdict};

type KafkaOperation = Operation<KafkaCall, KafkaAnswer>;

/// Checks that every acknowledged message is eventually returned by a poll and appears at only one offset,
/// that no poll skips a message or moves backwards, and that committed offsets are consistent with the
/// clients' commits.
pub fn kafka(history: &[KafkaOperation]) -> Verdict {
    let mut report = Report::default();
    let mut logs: SortedMap<&str, Log> = SortedMap::new();
    for (index, operation) in history.iter().enumerate() {
        if let KafkaCall::Send { key, message } = &operation.call {
            logs.entry(key).or_default().sends.insert(message.into(), index);
        }
    }
    for (index, operation) in history.iter().enumerate() {
        match (&operation.call, operation.answer()) {
            (KafkaCall::Send { key, message }, Some(KafkaAnswer::Sent { offset })) => {
                logs.entry(key).or_default().learn(&mut report, history, (key, *offset, message), index);
            }
            (KafkaCall::Poll { offsets, last }, Some(KafkaAnswer::Polled { messages })) => {
                for (key, messages) in messages {
                    let log = logs.entry(key).or_default();
                    for (offset, message) in messages {
                        log.learn(&mut report, history, (key, *offset, message), index);
                    }
                }
                if *last {
                    for key in offsets.keys() {
                        logs.entry(key).or_default().was_read_at_the_end = true;
                    }
                }
            }
            (KafkaCall::Commit { .. }, Some(KafkaAnswer::Committed))
            | (KafkaCall::ListCommitted { .. }, Some(KafkaAnswer::Offsets(_)))
            | (_, None) => {}
            (_, Some(_)) => report.violation("wrong type", || Finding {
                what: format!(
                    "n{} answered client {} with a reply of the wrong type.",
                    operation.node, operation.client
                ),
                operations: vec![index],
            }),
        }
    }
    for (index, operation) in history.iter().enumerate() {
        check_poll(&mut report, history, &logs, (index, operation));
    }
    check_order_of_sends(&mut report, history);
    for (key, log) in &logs {
        log.find_unseen(&mut report, history, key);
    }
    commits::check(&mut report, history);
    let messages = logs.values().map(|log| log.messages.len()).sum::<usize>();
    if messages == 0 {
        report.inconclusive("No message was acknowledged or polled.", Vec::new());
    }
    report.figure("keys", logs.len());
    report.figure("messages", messages);
    report.verdict()
}

/// The known messages of one key.
#[derive(Default)]
struct Log {
    /// The history index of the operation that sent each message.
    sends: SortedMap<OrderedValue, usize>,
    messages: SortedMap<u64, Known>,
    offsets: SortedMap<OrderedValue, u64>,
    was_read_at_the_end: bool,
}

/// A message whose offset is known.
struct Known {
    message: OrderedValue,
    /// The history index of the first operation that observed the message.
    by: usize,
    polled_by: Option<usize>,
}

impl Log {
    /// Notes that the operation at `index` observed `message` at `offset` of `key`.
    fn learn(
        &mut self,
        report: &mut Report,
        history: &[KafkaOperation],
        (key, offset, message): (&str, u64, &Value),
        index: usize,
    ) {
        let (operation, name) = (&history[index], OrderedValue::from(message));
        let polled_by = matches!(operation.call, KafkaCall::Poll { .. }).then_some(index);
        let describe = || {
            let verb = if polled_by.is_some() { "polled" } else { "sent" };
            let Operation { client, node, .. } = operation;
            format!(
                "Client {client} {verb} {message} at offset {offset} of key {key} on n{node} at {}",
                operation.answered()
            )
        };
        let send = self.sends.get(&name).map(|send| (*send, &history[*send]));
        match send {
            Some((_, send)) if send.begun_ns > operation.completed_ns() => {
                report.violation("invented", || {
                    finding(format!("{}, before it was sent.", describe()), [index])
                });
            }
            Some((send, Operation { outcome: Outcome::Failed(why), .. })) => report
                .violation("refused", || {
                    finding(format!("{}, although a node had refused it ({why}).", describe()), [index, send])
                }),
            Some(_) => {}
            None => {
                report.violation("invented", || {
                    finding(format!("{}, which no client had sent.", describe()), [index])
                });
            }
        }
        let first = *self.offsets.entry(name.clone()).or_insert(offset);
        if first != offset
            && let Some(other) = self.messages.get(&first)
        {
            report.violation("doubled", || {
                finding(format!("{}, but it was at offset {first} before.", describe()), [index, other.by])
            });
        }
        let known =
            self.messages.entry(offset).or_insert(Known { message: name.clone(), by: index, polled_by });
        if known.message == name {
            known.polled_by = known.polled_by.or(polled_by);
        } else {
            report.violation("two messages at one offset", || {
                finding(format!("{}, but another message was there before.", describe()), [index, known.by])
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
                Some((behind, poll)) if behind > offset => report.violation("lost", || {
                    let by = poll.polled_by.unwrap_or(poll.by);
                    finding(
                        format!("{sent}. No poll returned it, but one returned offset {behind}."),
                        [known.by, by],
                    )
                }),
                _ if self.was_read_at_the_end => report.violation("unseen", || {
                    finding(format!("{sent}. No poll returned it, not even at the end."), [known.by])
                }),
                _ => {
                    let what = format!("{sent}. No final poll of that key succeeded.");
                    report.unanswered(what, vec![known.by]);
                }
            }
        }
    }
}

/// Checks that a poll returns messages from the requested offset on, in ascending order and without skipping
/// any.
fn check_poll(
    report: &mut Report,
    history: &[KafkaOperation],
    logs: &SortedMap<&str, Log>,
    (index, operation): (usize, &KafkaOperation),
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
            let describe = || {
                format!(
                    "Client {client} polled offset {offset} of key {key} from n{node} at {}",
                    operation.answered()
                )
            };
            let before = || match (number.checked_sub(1), from) {
                (Some(last), _) => format!("after offset {}", messages[last].0),
                (None, from) => format!("although the poll started at offset {}", from.unwrap_or_default()),
            };
            if next.is_some_and(|next| *offset < next) {
                report.violation("backward", || finding(format!("{}, {}.", describe(), before()), [index]));
            } else if let Some((skipped, known)) =
                next.and_then(|next| logs.get(key.as_str())?.messages.range(next..*offset).next())
            {
                report.violation("skipped", || {
                    let shown = &history[known.by];
                    let why = format!("n{} had a message at offset {skipped}", shown.node);
                    finding(
                        format!("{}, {}. But {why}, as of {}.", describe(), before(), shown.answered()),
                        [index, known.by],
                    )
                });
            }
            next = offset.checked_add(1);
        }
    }
}

/// Checks that the messages that one client sends to one key get ascending offsets.
fn check_order_of_sends(report: &mut Report, history: &[KafkaOperation]) {
    let mut last: SortedMap<(u32, &str), (u64, usize)> = SortedMap::new();
    for (index, operation) in history.iter().enumerate() {
        if let (KafkaCall::Send { key, .. }, Some(KafkaAnswer::Sent { offset })) =
            (&operation.call, operation.answer())
        {
            let before = last.insert((operation.client, key), (*offset, index));
            if let Some((higher, earlier)) = before.filter(|(before, _)| before >= offset) {
                report.violation("backward", || {
                    let Operation { client, node, .. } = operation;
                    let when = seconds(history[earlier].completed_ns());
                    let what = format!(
                        "n{node} gave client {client} offset {offset} of key {key} at {}, after offset \
                         {higher} at {when}.",
                        operation.answered()
                    );
                    finding(what, [index, earlier])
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
