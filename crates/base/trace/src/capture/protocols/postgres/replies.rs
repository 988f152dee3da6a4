//! What a server sends.

use fallible_iterator::FallibleIterator;
use postgres_protocol::message::backend::{DataRowBody, ErrorFields, Message, RowDescriptionBody};

use super::{COPY, Copying, Formats, STARTUP, Session, routine, values};
use crate::capture::message_text::first_chars;
use crate::capture::protocols::side::{Part, Rank};
use crate::capture::protocols::text::{escaped, joined, word};
use crate::capture::scanner::Scanner;

impl Session {
    /// `None` if the message is unknown or malformed.
    pub(super) fn reply(&mut self, message: &[u8]) -> Option<Part> {
        // The library knows neither replication nor the longer keys of version 3.2.
        match message[0] {
            b'W' => {
                self.copying = Copying::Replication;
                return Some(routine("CopyBothResponse"));
            }
            b'K' => {
                let process = Scanner::new(message, super::HEADER_BYTES).big_endian(4)?;
                return Some(Part::new(STARTUP, format!("process {process}")));
            }
            _ => {}
        }
        Some(match Message::parse(&mut message.into()).ok()?? {
            Message::AuthenticationOk => Part::new(STARTUP, "authenticated"),
            Message::AuthenticationSaslFinal(_) => routine("AuthenticationSASLFinal"),
            _ if message[0] == b'R' => Part::new(STARTUP, "authentication request"),
            Message::ParameterStatus(it) => routine(&format!("{}={}", it.name().ok()?, it.value().ok()?)),
            Message::ReadyForQuery(it) => routine(match it.status() {
                b'T' => "ready, in a transaction",
                b'E' => "ready, in a failed transaction",
                _ => "ready",
            }),
            Message::ParameterDescription(it) => {
                self.statements[self.current.statement].parameters = items(it.parameters())?;
                routine("ParameterDescription")
            }
            Message::RowDescription(it) => self.describe_rows(&it)?,
            Message::DataRow(it) => Part::new(RESULT, self.row(&it)?),
            Message::CommandComplete(it) => Part::new(RESULT, it.tag().ok()?),
            Message::EmptyQueryResponse => Part::new(RESULT, "(empty query)"),
            Message::PortalSuspended => Part::new(RESULT, "(suspended)"),
            Message::ErrorResponse(it) => Part::new("error", report(it.fields())?).with_rank(Rank::Error),
            Message::NoticeResponse(it) => Part::new("notice", report(it.fields())?).with_rank(Rank::Prelude),
            Message::NotificationResponse(it) => {
                let payload = word(it.message().ok()?.as_bytes());
                Part::new("notification", format!("notification on {}: {payload}", it.channel().ok()?))
            }
            Message::CopyInResponse(_) => {
                self.copying = Copying::In;
                routine("CopyInResponse")
            }
            Message::CopyOutResponse(_) => routine("CopyOutResponse"),
            Message::CopyData(it) => self.copy_data(it.data())?,
            Message::CopyDone => Part::new(COPY, "(end)"),
            Message::ParseComplete => routine("ParseComplete"),
            Message::BindComplete => routine("BindComplete"),
            Message::CloseComplete => routine("CloseComplete"),
            Message::NoData => routine("NoData"),
            _ => return None,
        })
    }

    fn describe_rows(&mut self, description: &RowDescriptionBody) -> Option<Part> {
        let fields = items(description.fields())?;
        let columns =
            fields.iter().map(|it| (first_chars(it.name(), NAME_CHARS_MAX).to_owned(), it.type_oid()));
        self.statements[self.current.statement].columns = columns.collect();
        self.current.results = Formats(fields.iter().map(|it| it.format() == 1).collect());
        Some(routine("RowDescription"))
    }

    fn row(&self, row: &DataRowBody) -> Option<String> {
        let columns = &self.statements[self.current.statement].columns;
        let cells = items(row.ranges())?.into_iter().enumerate().map(|(index, range)| {
            let (name, oid) = columns.get(index).map_or(("?", 0), |(name, oid)| (name, *oid));
            let value = range.map(|range| &row.buffer()[range]);
            format!("{name}={}", values::text(value, oid, self.current.results.is_binary(index)))
        });
        Some(joined(cells, " "))
    }
}

/// An error or a notice, as `psql` shows it, with its SQLSTATE.
fn report(fields: ErrorFields<'_>) -> Option<String> {
    let fields = items(fields)?;
    let labels = [(b'S', ""), (b'C', " "), (b'M', ": "), (b'D', "\nDETAIL: "), (b'H', "\nHINT: ")];
    let pieces = labels.into_iter().filter_map(|(code, label)| {
        Some(label.to_owned() + &escaped(fields.iter().find(|field| field.type_() == code)?.value_bytes()))
    });
    Some(pieces.collect())
}

/// Unlike the iterator's own `collect`, this reserves no room for the count that a message claims.
pub(super) fn items<I: FallibleIterator>(iterator: I) -> Option<Vec<I::Item>> {
    iterator.iterator().map(Result::ok).collect()
}

const RESULT: &str = "result";
/// The server's own limit.
const NAME_CHARS_MAX: usize = 63;
