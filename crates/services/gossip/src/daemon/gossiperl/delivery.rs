//! Retransmits published messages until the subscriber acknowledges them.

use std::collections::VecDeque;

use ovid_agent::time::Time;

use super::message::Published;
use super::settings::{Settings, seconds};

/// One subscriber's unacknowledged messages, oldest first.
#[derive(Debug, Default)]
pub(super) struct Deliveries {
    waiting: VecDeque<Delivery>,
    bytes: usize,
}

#[derive(Debug)]
struct Delivery {
    message: Published,
    /// The time at which the message was last sent. `None` if it is waiting for the subscriber to become
    /// reachable.
    sent: Option<Time>,
    repeats: u32,
}

const MESSAGES_MAX: usize = 1_000;
const BYTES_MAX: usize = 4 << 20;
/// The maximum number of messages retransmitted at a time.
const RETRANSMIT_BATCH_MAX: usize = 100;

impl Deliveries {
    /// Queues a message, evicting the oldest messages if the queue is full. Returns the number evicted.
    pub(super) fn push(&mut self, message: Published, sent: Option<Time>) -> usize {
        self.bytes += message.envelope.len();
        self.waiting.push_back(Delivery { message, sent, repeats: 0 });
        let mut lost = 0;
        while self.waiting.len() > MESSAGES_MAX || self.bytes > BYTES_MAX {
            let oldest = self.waiting.pop_front().expect("there is more than the limit");
            self.bytes -= oldest.message.envelope.len();
            lost += 1;
        }
        lost
    }

    pub(super) fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    /// Removes an acknowledged message.
    pub(super) fn acknowledge(&mut self, id: &str) {
        self.retain(|delivery| delivery.message.id != id);
    }

    /// Removes the messages of a type that the subscriber has unsubscribed from.
    pub(super) fn cancel(&mut self, kind: &str) {
        self.retain(|delivery| delivery.message.kind != kind);
    }

    /// Returns the messages to send now: those due for retransmission, and those queued while the subscriber
    /// was unreachable.
    pub(super) fn due(&mut self, now: Time, settings: &Settings) -> Vec<Published> {
        let every = seconds(settings.redelivery_retry_every);
        let is_due = |delivery: &Delivery| delivery.sent.is_none_or(|sent| now.since(sent) >= every);
        if settings.redelivery_retry_max > 0 {
            self.retain(|delivery| delivery.repeats < settings.redelivery_retry_max || !is_due(delivery));
        }
        let mut due = Vec::new();
        for delivery in self.waiting.iter_mut().filter(|delivery| is_due(delivery)).take(RETRANSMIT_BATCH_MAX)
        {
            delivery.repeats += u32::from(delivery.sent.is_some());
            delivery.sent = Some(now);
            due.push(delivery.message.clone());
        }
        due
    }

    fn retain(&mut self, keep: impl Fn(&Delivery) -> bool) {
        self.waiting.retain(keep);
        self.bytes = self.waiting.iter().map(|delivery| delivery.message.envelope.len()).sum();
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    fn message(id: usize, length: usize) -> Published {
        Published::of_bytes("kind", &vec![0; length], id.to_string())
    }

    fn ids(messages: &[Published]) -> Vec<&str> {
        messages.iter().map(|message| &*message.id).collect()
    }

    #[test]
    fn a_message_is_retransmitted_until_it_is_acknowledged_or_the_retry_limit_is_reached() {
        let at = |seconds| Time::since_start(Duration::from_secs(seconds));
        let settings = Settings { redelivery_retry_max: 2, ..Settings::default() };
        let mut deliveries = Deliveries::default();
        deliveries.push(message(1, 1), Some(at(0)));
        deliveries.push(message(2, 1), Some(at(0)));
        assert!(deliveries.due(at(4), &settings).is_empty());
        assert_eq!(ids(&deliveries.due(at(5), &settings)), ["1", "2"]);
        deliveries.acknowledge("1");
        assert_eq!(ids(&deliveries.due(at(10), &settings)), ["2"]);
        assert!(deliveries.due(at(15), &settings).is_empty());
        assert!(deliveries.is_empty());
    }

    #[test]
    fn the_oldest_messages_are_evicted() {
        let mut deliveries = Deliveries::default();
        let lost: usize = (0..MESSAGES_MAX + 3).map(|id| deliveries.push(message(id, 1), None)).sum();
        assert_eq!((lost, deliveries.waiting.len()), (3, MESSAGES_MAX));
        let lost: usize = (0..200).map(|id| deliveries.push(message(id, 40_000), None)).sum();
        assert!(lost > MESSAGES_MAX && deliveries.bytes <= BYTES_MAX, "{lost}, {}", deliveries.bytes);
        let due = deliveries.due(Time::ZERO, &Settings::default());
        assert_eq!(due.last().map(|message| &*message.id), Some("199"));
    }
}
