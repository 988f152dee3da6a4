//! A note store with a deliberate bug, which the checker must catch.

use ovid::agent::{Agent, Index, Input, NetworkEvent, NoMessage, Outbox};
use ovid::time::Time;

use crate::Notes;

/// Applies and acknowledges a write before it is committed to the log.
pub(crate) struct Hasty {
    pub(crate) notes: Notes,
    /// The index of the last applied record.
    pub(crate) last: Index,
}

impl Agent for Hasty {
    type Msg = NoMessage;

    fn handle(&mut self, now: Time, input: Input<'_, NoMessage>, out: &mut Outbox<NoMessage>) {
        match input {
            Input::Outside(NetworkEvent::HttpRequest { exchange, request, .. })
                if request.method != "GET" =>
            {
                let record = request.to_record(exchange);
                self.last.0 += 1;
                self.notes.handle(now, Input::Committed { index: self.last, record: &record }, out);
                out.propose(record);
            }
            Input::Committed { index, .. } if index <= self.last => {}
            Input::Committed { index, record } => {
                self.last = index;
                self.notes.handle(now, Input::Committed { index, record }, out);
            }
            other => self.notes.handle(now, other, out),
        }
    }
}
