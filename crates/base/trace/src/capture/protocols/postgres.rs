//! Version 3 of the protocol of Postgres ("Frontend/Backend Protocol" in its manual).
//!
//! Each request is followed through its replies, because either end may be the one that names the types of
//! binary values. `postgres_protocol` parses only what a server sends, so the requests are parsed here.

mod replies;
mod requests;
mod values;

use std::rc::Rc;

use ovid_agent::sorted::SortedMap;
use postgres_protocol::Oid;
use postgres_protocol::message::backend::Header;

use super::side::{Part, Rank, Side};
use super::text::{escaped, joined, word};
use crate::capture::message_text::as_text;
use crate::capture::scanner::Scanner;

pub(super) fn is_startup(data: &[u8]) -> bool {
    startup(data).is_some()
}

pub(super) fn decode(client: &mut Side<'_>, server: &mut Side<'_>) {
    while let Some((size, code, text)) = startup(client.rest()) {
        client.push(size, Part::new(STARTUP, text));
        match (code, server.rest().first()) {
            (SSL_REQUEST | GSS_REQUEST, Some(b'N')) => server.push(1, Part::new(STARTUP, "no encryption")),
            (SSL_REQUEST | GSS_REQUEST, Some(b'S' | b'G')) => {
                return server.push(1, Part::new(STARTUP, "encryption follows"));
            }
            _ => break,
        }
    }
    let mut session = Session { statements: vec![Statement::default()], ..Session::default() };
    session.take_replies(server, READY);
    let mut is_related = false;
    while let Some((tag, size)) = header(client.rest()) {
        let part = client.rest().get(HEADER_BYTES..size).and_then(|body| session.request(tag, body));
        client.add(size, part.unwrap_or_else(|| unreadable(tag)), is_related);
        is_related = !matches!(tag, b'Q' | b'S');
        let last_replies: &[u8] = match tag {
            b'P' => b"1",
            b'B' => b"2",
            b'C' => b"3",
            b'D' => b"Tn",
            b'E' => b"CIs",
            b'S' if session.copying == Copying::In => continue,
            b'Q' | b'S' | b'F' => READY,
            _ => continue,
        };
        session.take_replies(server, last_replies);
    }
    while header(server.rest()).is_some() {
        session.take_replies(server, READY);
    }
}

#[derive(Default)]
struct Session {
    /// The first is empty. It serves simple queries, and names that the protocol has not introduced.
    statements: Vec<Statement>,
    /// Indexes into those.
    prepared: SortedMap<Vec<u8>, usize>,
    portals: SortedMap<Vec<u8>, Portal>,
    /// What the next replies are about.
    current: Portal,
    /// The statement whose text is the last that the client's current batch has shown.
    just_parsed: Option<usize>,
    copying: Copying,
    /// Whether the server has not been ready since its last reply.
    is_replying: bool,
}

#[derive(Default)]
struct Statement {
    sql: String,
    parameters: Vec<Oid>,
    columns: Vec<(String, Oid)>,
}

#[derive(Clone, Default)]
struct Portal {
    statement: usize,
    results: Formats,
}

/// None for text throughout, one for all values, or one for each.
#[derive(Clone, Default)]
struct Formats(Rc<[bool]>);

#[derive(Default, PartialEq)]
enum Copying {
    #[default]
    No,
    /// Meanwhile the server ignores `Sync`.
    In,
    Replication,
}

impl Session {
    /// Takes the replies up to one whose tag is among `last`.
    fn take_replies(&mut self, server: &mut Side<'_>, last: &[u8]) {
        while let Some((tag, size)) = header(server.rest()) {
            // After an error, the server skips all requests up to a `Sync`.
            if READY == [tag] && last != READY {
                return;
            }
            let part = server.rest().get(..size).and_then(|message| self.reply(message));
            server.add(size, part.unwrap_or_else(|| unreadable(tag)), self.is_replying);
            self.is_replying = READY != [tag];
            if last.contains(&tag) {
                return;
            }
        }
    }

    fn copy_data(&self, data: &[u8]) -> Option<Part> {
        let contents =
            |data| as_text(data).map_or_else(|| format!("{} bytes", data.len()), |_| escaped(data));
        if self.copying != Copying::Replication {
            return Some(Part::new(COPY, contents(data)));
        }
        let position = |index: usize| Some(values::lsn(Scanner::new(data, 1 + 8 * index).array()?));
        Some(match data.first()? {
            // The start is followed by the end of the server's log and by its clock.
            b'w' => Part::new("WAL", format!("at {}: {}", position(0)?, contents(data.get(1 + 8 * 3..)?))),
            b'k' => Part::new("keepalive", format!("the WAL ends at {}", position(0)?)),
            b'r' => Part::new(
                "standby status",
                format!("written {}, flushed {}, applied {}", position(0)?, position(1)?, position(2)?),
            ),
            b'h' => Part::new("standby status", format!("xmin {}", Scanner::new(data, 1 + 8).big_endian(4)?)),
            _ => return None,
        })
    }
}

impl Formats {
    fn is_binary(&self, index: usize) -> bool {
        self.0.get(if self.0.len() == 1 { 0 } else { index }) == Some(&true)
    }
}

/// The size, the code and the text of one of the client's first messages, which have no tag.
fn startup(data: &[u8]) -> Option<(usize, usize, String)> {
    let mut scanner = Scanner::new(data, 0);
    let size = scanner.big_endian(4).filter(|size| (8..=STARTUP_BYTES_MAX).contains(size))?;
    let code = scanner.big_endian(4)?;
    let text = match code {
        SSL_REQUEST => "SSLRequest".to_owned(),
        GSS_REQUEST => "GSSENCRequest".to_owned(),
        CANCEL_REQUEST => format!("CancelRequest for process {}", scanner.big_endian(4)?),
        _ if code >> 16 == 3 => {
            let mut body = Scanner::new(scanner.take(size - 8)?, 0);
            let pairs: Vec<_> = std::iter::from_fn(|| body.c_string().zip(body.c_string())).collect();
            pairs.iter().find(|(name, _)| name == b"user")?;
            joined(pairs.iter().map(|(name, value)| format!("{}={}", escaped(name), word(value))), " ")
        }
        _ => return None,
    };
    Some((size, code, text))
}

/// The tag and the whole size of the next message.
fn header(data: &[u8]) -> Option<(u8, usize)> {
    let header = Header::parse(data).ok()?.filter(|header| header.tag().is_ascii_alphanumeric())?;
    Some((header.tag(), 1 + usize::try_from(header.len()).ok()?))
}

fn routine(text: &str) -> Part {
    Part::new(KIND, text).with_rank(Rank::Routine)
}

fn unreadable(tag: u8) -> Part {
    Part::new(KIND, format!("a message of type {}", char::from(tag)))
}

const KIND: &str = "PostgreSQL";
const STARTUP: &str = "startup";
const COPY: &str = "COPY data";
/// The tag of `ReadyForQuery`.
const READY: &[u8] = b"Z";
const HEADER_BYTES: usize = 5;
const STARTUP_BYTES_MAX: usize = 10_000;
const CANCEL_REQUEST: usize = 80_877_102;
const SSL_REQUEST: usize = 80_877_103;
const GSS_REQUEST: usize = 80_877_104;
