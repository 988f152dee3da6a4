//! One direction of a connection: the segments in flight to one end, and the bytes that have arrived there
//! but have not been read.

use std::collections::VecDeque;

use bytes::BytesMut;
use ovid_agent::time::Time;

/// A unit of data in flight.
#[derive(Debug)]
pub(super) enum Segment {
    /// The final ACK of the handshake. Once it arrives, the listener may accept the connection.
    HandshakeDone,
    Bytes(BytesMut),
    /// The sender has finished sending (FIN).
    End,
    /// The connection is broken.
    Reset,
}

/// How one direction of a connection ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Ending {
    /// The sender closed it gracefully.
    End,
    Reset,
}

/// The result of a read.
#[derive(Debug)]
pub(super) enum ReadResult {
    Bytes(BytesMut),
    /// End of stream. Reported once.
    End,
    /// The connection is broken. Reported once.
    Reset,
    /// There is nothing to read now.
    Nothing,
}

/// The data in flight to one end of a connection.
#[derive(Debug, Default)]
pub(super) struct Pipe {
    /// The segments in flight, which arrive in the order in which they were sent.
    in_flight: VecDeque<(Time, Segment)>,
    arrived: BytesMut,
    /// Whether the handshake is complete, so that a listener may accept the connection.
    pub(super) established: bool,
    ending: Option<Ending>,
    /// How the stream ended, kept until a read has reported it.
    unread_ending: Option<Ending>,
    /// The number of bytes sent but not read.
    bytes: usize,
    /// The number of bytes that were read but whose acknowledgement has not reached the sender. They still
    /// occupy the window.
    pub(super) unacknowledged: usize,
    /// Nothing arrives before this time, because the stream is stalled or the sender's machine is waiting to
    /// retransmit.
    pub(super) not_before: Time,
    /// The time since which a fault has been blocking this direction, if any.
    pub(super) held_since: Option<Time>,
    /// Whether the next arrival is scheduled.
    pub(super) scheduled: bool,
    /// Whether the sender is blocked on a full window.
    pub(super) writer_waits: bool,
}

impl Pipe {
    /// Puts `segment` in flight and returns its arrival time. That is `at`, or later if the segment would
    /// otherwise overtake earlier data.
    pub(super) fn push(&mut self, at: Time, segment: Segment) -> Time {
        let at = self.in_flight.back().map_or(at, |(last, _)| at.max(*last));
        if let Segment::Bytes(bytes) = &segment {
            self.bytes += bytes.len();
            // Bytes that arrive at the same time form one segment.
            if let Some((last, Segment::Bytes(before))) = self.in_flight.back_mut()
                && *last == at
            {
                before.extend_from_slice(bytes);
                return at;
            }
        }
        self.in_flight.push_back((at, segment));
        at
    }

    /// When the next segment is due.
    pub(super) fn next_arrival(&self) -> Option<Time> {
        self.in_flight.front().map(|(at, _)| (*at).max(self.not_before))
    }

    /// Delivers all segments that are due.
    pub(super) fn deliver_due(&mut self, now: Time) {
        while let Some((at, _)) = self.in_flight.front()
            && *at <= now
        {
            match self.in_flight.pop_front().expect("the queue is not empty").1 {
                Segment::HandshakeDone => self.established = true,
                Segment::Bytes(bytes) if self.arrived.is_empty() => self.arrived = bytes,
                Segment::Bytes(bytes) => self.arrived.extend_from_slice(&bytes),
                Segment::End => self.end(Ending::End),
                Segment::Reset => self.end(Ending::Reset),
            }
        }
    }

    /// Reads up to `count` bytes, or reports the end of the stream if none are left.
    pub(super) fn read(&mut self, count: usize) -> ReadResult {
        if !self.arrived.is_empty() {
            let count = count.min(self.arrived.len());
            self.bytes -= count;
            return ReadResult::Bytes(self.arrived.split_to(count));
        }
        match self.unread_ending.take() {
            Some(Ending::End) => ReadResult::End,
            Some(Ending::Reset) => ReadResult::Reset,
            None => ReadResult::Nothing,
        }
    }

    /// The number of bytes that can be read now.
    pub(super) fn arrived_bytes(&self) -> usize {
        self.arrived.len()
    }

    /// Whether a read would return anything.
    pub(super) fn is_readable(&self) -> bool {
        !self.arrived.is_empty() || self.unread_ending.is_some()
    }

    /// How this direction ended, if its FIN or reset has arrived.
    pub(super) fn ending(&self) -> Option<Ending> {
        self.ending
    }

    /// The free space in this pipe in bytes, given a total size of `capacity`.
    pub(super) fn room(&self, capacity: usize) -> usize {
        capacity.saturating_sub(self.bytes + self.unacknowledged)
    }

    /// Drops the segments that would arrive later than `at`.
    pub(super) fn lose_after(&mut self, at: Time) {
        self.in_flight.retain(|(arrives, _)| *arrives <= at);
        let in_flight = self.in_flight.iter().map(|(_, segment)| match segment {
            Segment::Bytes(bytes) => bytes.len(),
            Segment::HandshakeDone | Segment::End | Segment::Reset => 0,
        });
        self.bytes = in_flight.sum::<usize>() + self.arrived.len();
    }

    /// Drops the unread bytes, because the receiving process is gone.
    pub(super) fn lose_arrived(&mut self) {
        self.bytes -= self.arrived.len();
        self.arrived.clear();
    }

    /// Drops all data, whether in flight or unread. Returns whether any of the segments in flight would have
    /// made the receiving machine respond with a reset.
    pub(super) fn lose_all(&mut self) -> bool {
        let lost = self.in_flight.drain(..).fold(false, |lost, (_, segment)| {
            lost || matches!(segment, Segment::Bytes(_) | Segment::HandshakeDone)
        });
        self.arrived.clear();
        self.bytes = 0;
        lost
    }

    fn end(&mut self, ending: Ending) {
        self.ending = Some(ending);
        self.unread_ending = Some(ending);
    }
}
