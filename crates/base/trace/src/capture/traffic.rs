//! Turns the relay's part of a capture into the links and messages of a trace.

mod exchanges;

use std::borrow::Cow;
use std::cmp::Reverse;
use std::ops::Range;

use base64::prelude::{BASE64_STANDARD, Engine};
use ovid_agent::sorted::{SortedMap, SortedSet};

use super::framing::{self, Frame, Stream};
use super::message_text::describe;
use super::protocols::{Channel, Protocol};
use super::records::{Capture, Kind, Record};
use super::story::Exchange;
use super::{Subject, event, protocols, routes};
use crate::redaction::{Redaction, Source};
use crate::{Event, What};

pub(super) struct Observed {
    /// Those of all connections and datagrams.
    pub(super) events: Vec<Event>,
    /// Remarks on the events that are left out.
    pub(super) remarks: Vec<String>,
    /// Empty for a lab.
    pub(super) exchanges: Vec<Exchange>,
    /// The kinds of their messages.
    pub(super) kinds: SortedSet<String>,
}

/// Leaves out the traffic between the pairs of servers that have `recorded` it themselves.
pub(super) fn observe(
    capture: &Capture,
    subject: Subject,
    recorded: &SortedSet<(String, String)>,
    redaction: &Redaction,
) -> Observed {
    let is_wanted =
        |from, to| recorded.is_empty() || !recorded.contains(&(capture.name(from), capture.name(to)));
    let mut traffic = Traffic::of(capture);
    traffic.opened.retain(|opened| is_wanted(opened.from, opened.to));
    let (mut events, mut remarks) = (Vec::new(), Vec::new());
    if traffic.opened.len() > LINKS_MAX {
        remarks
            .push(format!("Only the first {LINKS_MAX} of {} connections are marked.", traffic.opened.len()));
    }
    for opened in traffic.opened.iter().take(LINKS_MAX) {
        for (server, peer) in [(opened.from, opened.to), (opened.to, opened.from)] {
            let (server, peer, link) =
                (capture.name(server), capture.name(peer), traffic.link_name(opened.id));
            events.push(event(opened.at_ns, &server, What::Up { peer: peer.clone(), link: link.clone() }));
            if let Some(closed) = traffic.closed.get(&opened.id) {
                events.push(event(closed.at_ns, server, What::Down { peer, link, why: closed.text.clone() }));
            }
        }
    }
    let mut messages = traffic.messages();
    messages.retain(|message| is_wanted(message.ends.0, message.ends.1));
    messages.sort_by_key(|message| message.sent_ns);
    label(&mut messages, subject, redaction);
    let (exchanges, kinds) = match subject {
        Subject::Application => exchanges::pair(&traffic, &messages, capture.finish_ns),
        Subject::Lab => Default::default(),
    };
    for (id, message) in (0..).zip(sample(&messages, &mut remarks)) {
        events.extend(traffic.message_events(capture, message, Some(id)));
    }
    Observed { events, remarks, exchanges, kinds }
}

#[derive(Clone, Default)]
struct Message<'a> {
    ends: (i64, i64),
    /// `None` for a datagram.
    link: Option<u64>,
    payload: &'a [u8],
    sent_ns: u64,
    received_ns: Option<u64>,
    /// If only the beginning arrived: its size, and the size of the whole. The beginning and the rest are two
    /// messages.
    partial: Option<(usize, usize)>,
    /// Whether it is a datagram that has arrived before.
    is_duplicate: bool,
    /// The kind and the text that a decoder has given it.
    label: Option<(String, String)>,
    channel: Option<Channel>,
    kind: String,
    text: String,
}

impl Message<'_> {
    /// `None` unless it is a request of HTTP.
    fn route(&self) -> Option<String> {
        let (kind, text) = self.label.as_ref()?;
        let is_http = matches!(self.channel?.protocol, Protocol::Http | Protocol::Http2);
        (is_http && kind.contains(" /")).then(|| routes::route(text))
    }
}

/// The bytes from one end of a connection, with the time at which each offset was written and delivered.
#[derive(Default)]
struct Direction {
    stream: Stream,
    write_times: Vec<u64>,
    /// The end offset and the time of each delivery.
    deliveries: Vec<(usize, u64)>,
}

#[derive(Default)]
struct Traffic<'a> {
    opened: Vec<&'a Record>,
    ports: SortedMap<u64, u16>,
    closed: SortedMap<u64, &'a Record>,
    directions: SortedMap<(u64, i64, i64), Direction>,
    datagrams: Vec<(&'a Record, Vec<u8>)>,
    arrivals_ns: SortedMap<u64, Vec<u64>>,
    truncated_ns: Option<u64>,
}

impl<'a> Traffic<'a> {
    fn of(capture: &'a Capture) -> Self {
        let mut traffic = Self::default();
        for record in &capture.records {
            let Record { id, from, to, at_ns, .. } = *record;
            let data = || BASE64_STANDARD.decode(&record.text).unwrap_or_default();
            match record.event {
                Kind::Deliver => {
                    let deliveries = &mut traffic.directions.entry((id, from, to)).or_default().deliveries;
                    deliveries.push((
                        deliveries.last().map_or(0, |last| last.0).saturating_add(record.size),
                        at_ns,
                    ));
                }
                Kind::Arrive => traffic.arrivals_ns.entry(id).or_default().push(at_ns),
                // Stopping the servers breaks their connections, which is not part of the test.
                _ if at_ns > capture.finish_ns => {}
                Kind::Open => {
                    traffic.opened.push(record);
                    traffic.ports.insert(id, record.port);
                }
                Kind::Close => _ = traffic.closed.entry(id).or_insert(record),
                Kind::Write => {
                    let data = data();
                    if !data.is_empty() {
                        let Direction { stream, write_times, .. } =
                            traffic.directions.entry((id, from, to)).or_default();
                        stream.data.extend(data);
                        stream.write_ends.push(stream.data.len());
                        write_times.push(at_ns);
                    }
                }
                Kind::Datagram => traffic.datagrams.push((record, data())),
                Kind::Truncated => traffic.truncated_ns = Some(at_ns),
                _ => {}
            }
        }
        traffic
    }

    fn streams(&self) -> Vec<&Stream> {
        self.directions.values().map(|way| &way.stream).collect()
    }

    /// The messages of known protocols in each direction.
    fn decode(&self) -> Vec<Vec<Frame>> {
        let (streams, silence) = (self.streams(), Stream::default());
        let limit = framing::limit(&streams);
        let mut links: SortedMap<u64, Vec<(u64, usize)>> = SortedMap::new();
        for (index, (&(link, ..), way)) in self.directions.iter().enumerate() {
            links
                .entry(link)
                .or_default()
                .push((way.write_times.first().copied().unwrap_or(u64::MAX), index));
        }
        let mut decoded = vec![Vec::new(); streams.len()];
        for mut ends in links.into_values() {
            // The end that wrote first is tried as the client first.
            ends.sort_unstable();
            let indexes: Vec<usize> = ends.into_iter().map(|(_, index)| index).collect();
            let both = [0, 1].map(|end| indexes.get(end).map_or(&silence, |&index| streams[index]));
            for (&index, frames) in indexes.iter().zip(protocols::decode(both, &limit)) {
                decoded[index] = frames;
            }
        }
        decoded
    }

    fn messages(&self) -> Vec<Message<'_>> {
        let mut messages = Vec::new();
        for ((&(link, from, to), way), frames) in
            self.directions.iter().zip(framing::cut(&self.streams(), self.decode()))
        {
            let Direction { stream, write_times, deliveries } = way;
            let written_ns = |offset| write_times[stream.write_ends.partition_point(|&end| end < offset)];
            let (delivered, delivered_ns) = deliveries.last().copied().unwrap_or_default();
            for (index, &Frame { span: Range { start, end }, ref label, channel }) in
                frames.iter().enumerate()
            {
                let (payload, sent_ns) = (&stream.data[start..end], written_ns(end));
                let mut message =
                    Message { ends: (from, to), link: Some(link), payload, sent_ns, ..Message::default() };
                (message.label, message.channel) = (label.clone(), channel);
                let size = payload.len() + usize::from(has_terminator(&stream.data, &frames, index));
                if start < delivered && delivered < start + size {
                    message.partial = Some((delivered - start, size));
                    let sent_ns = written_ns(delivered);
                    messages.push(Message { sent_ns, received_ns: Some(delivered_ns), ..message.clone() });
                } else {
                    let delivery = deliveries.get(deliveries.partition_point(|&(offset, _)| offset < end));
                    message.received_ns = delivery.map(|&(_, at_ns)| at_ns);
                }
                messages.push(message);
            }
        }
        for (record, payload) in &self.datagrams {
            let mut arrivals_ns = self.arrivals_ns.get(&record.id).into_iter().flatten().copied();
            let sent = Message {
                ends: (record.from, record.to),
                payload,
                sent_ns: record.at_ns,
                ..Message::default()
            };
            messages.push(Message { received_ns: arrivals_ns.next(), ..sent.clone() });
            for at_ns in arrivals_ns {
                messages.push(Message { received_ns: Some(at_ns), is_duplicate: true, ..sent.clone() });
            }
        }
        messages
    }

    fn link_name(&self, link: u64) -> String {
        self.ports.get(&link).map_or_else(|| format!("#{link}"), |port| format!("#{link} to port {port}"))
    }

    /// The send of a message, and its receive or drop.
    fn message_events(&self, capture: &Capture, message: &Message<'_>, id: Option<u64>) -> [Event; 2] {
        let Message { ends, sent_ns, kind, text, .. } = message.clone();
        let (from, to) = (capture.name(ends.0), capture.name(ends.1));
        let link = message.link.map_or_else(|| "udp".to_owned(), |link| self.link_name(link));
        let what =
            What::Send { to: to.clone(), link: link.clone(), kind: kind.clone(), text: text.clone(), id };
        let send = event(sent_ns, &from, what);
        if let Some(at_ns) = message.received_ns {
            return [send, event(at_ns.max(sent_ns), to, What::Receive { from, link, kind, text, id })];
        }
        let (at_ns, mut why) = match (message.link.map(|link| self.closed.get(&link)), self.truncated_ns) {
            (None, _) => (sent_ns, "the datagram was not delivered".to_owned()),
            (Some(Some(closed)), _) => (closed.at_ns, format!("connection ended ({})", closed.text)),
            (_, Some(at_ns)) => (at_ns, "the recording ended first; it may have arrived later".to_owned()),
            _ => (capture.finish_ns, "still in transit when the run ended".to_owned()),
        };
        if let Some((arrived, size)) = message.partial {
            why = format!("{why}; the first {arrived} of {size} bytes had arrived");
        }
        [send, event(at_ns.max(sent_ns), from, What::Drop { to, id, why })]
    }
}

/// Whether a newline or a zero byte ends a frame. After a length prefix, such a byte begins the next prefix.
fn has_terminator(data: &[u8], frames: &[Frame], index: usize) -> bool {
    let end = frames[index].span.end;
    let is_before_gap = frames.get(index + 1).is_none_or(|next| next.span.start > end);
    frames[0].label.is_none()
        && frames[0].span.start == 0
        && is_before_gap
        && matches!(data.get(end), Some(b'\n' | 0))
}

fn label(messages: &mut [Message<'_>], subject: Subject, redaction: &Redaction) {
    for message in messages.iter_mut() {
        let is_decoded = message.label.is_some();
        let payload = if is_decoded { Cow::from(message.payload) } else { redaction.masked(message.payload) };
        if let Some((kind, text)) = &mut message.label {
            redaction.in_place(kind, Source::Message);
            redaction.in_place(text, Source::Message);
        }
        (message.kind, message.text) = message.label.clone().unwrap_or_else(|| describe(&payload));
        if subject == Subject::Application
            && let Some(route) = message.route()
        {
            message.kind = route;
        }
        match (message.partial, message.received_ns) {
            (Some(_), None) => message.text.insert_str(0, "the rest of: "),
            (Some((arrived, size)), Some(_)) if is_decoded => {
                message.text.insert_str(0, &format!("the first {arrived} of {size} bytes of: "));
            }
            (Some((arrived, size)), Some(_)) => {
                let (_, text) = describe(&payload[..arrived]);
                message.text = format!("the first {arrived} of {size} bytes: {text}");
            }
            (None, _) if message.is_duplicate => message.text.insert_str(0, "a duplicate of: "),
            (None, _) => {}
        }
    }
    let mut counts = count_kinds(messages.iter());
    counts.sort_by_key(|&(_, count)| Reverse(count));
    let frequent: SortedSet<String> =
        counts.iter().take(KINDS_MAX).map(|&(kind, _)| kind.to_owned()).collect();
    for message in messages.iter_mut().filter(|message| !frequent.contains(&message.kind)) {
        "other".clone_into(&mut message.kind);
    }
}

/// The number of messages of each kind.
fn count_kinds<'a>(messages: impl Iterator<Item = &'a Message<'a>>) -> Vec<(&'a str, usize)> {
    let mut counts = SortedMap::new();
    for message in messages {
        *counts.entry(message.kind.as_str()).or_default() += 1;
    }
    counts.into_iter().collect()
}

/// Limits the number of messages. Repeats are left out before any message with new contents is.
fn sample<'a>(messages: &'a [Message<'a>], remarks: &mut Vec<String>) -> Vec<&'a Message<'a>> {
    let mut latest = SortedMap::new();
    let (repeats, new): (Vec<usize>, Vec<usize>) = (0..messages.len()).partition(|&index| {
        let message = &messages[index];
        let outcome = (message.payload, message.received_ns.is_none());
        latest.insert((message.ends, &message.kind), outcome) == Some(outcome) && message.partial.is_none()
    });
    let mut chosen = thin_out(messages, &new, MESSAGES_MAX);
    chosen.extend(thin_out(messages, &repeats, MESSAGES_MAX.saturating_sub(new.len())));
    chosen.sort_unstable();
    let kept: Vec<_> = chosen.into_iter().map(|index| &messages[index]).collect();
    let shown: SortedMap<_, _> = count_kinds(kept.iter().copied()).into_iter().collect();
    let rest = if new.len() <= MESSAGES_MAX { " The others are repeats." } else { "" };
    for (kind, count) in count_kinds(messages.iter()) {
        let shown = shown.get(kind).copied().unwrap_or(0);
        if shown < count {
            remarks.push(format!("Only {shown} of {count} messages of kind {kind} are shown.{rest}"));
        }
    }
    kept
}

/// Thins out the most frequent kinds evenly over the run, so that rare messages are all kept.
fn thin_out(messages: &[Message<'_>], indexes: &[usize], mut room: usize) -> Vec<usize> {
    let mut counts = count_kinds(indexes.iter().map(|&index| &messages[index]));
    counts.sort_by_key(|&(_, count)| Reverse(count));
    let mut shares = SortedMap::new();
    for (rank, &(kind, count)) in counts.iter().enumerate().rev() {
        let quota = count.min(room / (rank + 1));
        room -= quota;
        shares.insert(kind, (quota, count));
    }
    // Counted per pair of servers, or a periodic pattern could hide one pair entirely.
    let mut phases = SortedMap::new();
    let is_kept = |&index: &usize| {
        let Message { ends, kind, .. } = &messages[index];
        let (quota, count) = shares[kind.as_str()];
        let phase = phases.entry((ends, kind)).or_insert(0);
        std::mem::replace(phase, (*phase + quota) % count) < quota
    };
    indexes.iter().copied().filter(is_kept).collect()
}

/// A page stays responsive with this many messages and connections.
const MESSAGES_MAX: usize = 20_000;
const LINKS_MAX: usize = 500;
/// Each kind is a button on the page. The rarest ones beyond this number share one.
const KINDS_MAX: usize = 24;
