//! What a client sends after its start-up message.

use super::{COPY, Copying, Formats, Portal, STARTUP, Session, Statement, routine, values};
use crate::capture::protocols::side::{Part, Rank};
use crate::capture::protocols::text::{beginning, escaped, joined};
use crate::capture::scanner::Scanner;
use crate::redaction::{HIDDEN, Source, hide_forms};

impl Session {
    /// `None` if the message is unknown or malformed.
    pub(super) fn request(&mut self, tag: u8, body: &[u8]) -> Option<Part> {
        let mut body = Scanner::new(body, 0);
        Some(match tag {
            b'Q' => {
                self.current = Portal::default();
                self.copying = Copying::No;
                let sql = escaped(body.c_string()?.trim_ascii());
                Part::new(&verb(&sql), sql)
            }
            b'P' => self.parse(&mut body)?,
            b'B' => self.bind(&mut body)?,
            b'D' if body.literal("S").is_some() => {
                self.current = Portal { statement: self.statement(body.c_string()?), ..Portal::default() };
                routine("Describe")
            }
            b'D' => {
                self.select_portal(body.literal("P")?.c_string()?);
                routine("Describe")
            }
            b'E' => {
                self.select_portal(body.c_string()?);
                routine("Execute")
            }
            b'S' | b'H' => {
                self.just_parsed = None;
                routine(if tag == b'S' { "Sync" } else { "Flush" })
            }
            b'C' => routine("Close"),
            b'X' => routine("Terminate"),
            b'F' => Part::new("function call", format!("OID {}", body.big_endian(4)?)),
            // The message is nothing but the credential.
            b'p' => Part::new(STARTUP, format!("password {HIDDEN}")),
            b'd' => self.copy_data(body.rest())?,
            b'c' => {
                self.copying = Copying::No;
                Part::new(COPY, "(end)")
            }
            b'f' => {
                self.copying = Copying::No;
                Part::new(COPY, format!("(failed) {}", escaped(body.c_string()?)))
            }
            _ => return None,
        })
    }

    fn parse(&mut self, body: &mut Scanner<'_>) -> Option<Part> {
        let name = body.c_string()?;
        let sql = escaped(body.c_string()?.trim_ascii());
        let parameters = list(body, |body| body.array().map(u32::from_be_bytes))?;
        let repeated = beginning(&hide_forms(&sql, Source::Message), REPEATED_CHARS_MAX);
        self.just_parsed = Some(self.statements.len());
        self.prepared.insert(name.to_vec(), self.statements.len());
        self.statements.push(Statement { sql: repeated, parameters, columns: Vec::new() });
        Some(Part::new("prepare", sql).with_rank(Rank::Prelude))
    }

    fn bind(&mut self, body: &mut Scanner<'_>) -> Option<Part> {
        let (portal, name) = (body.c_string()?, body.c_string()?);
        let formats = read_formats(body)?;
        let arguments = list(body, |body| match i32::from_be_bytes(body.array()?) {
            -1 => Some(None),
            size => body.take(size.try_into().ok()?).map(Some),
        })?;
        let statement = self.statement(name);
        self.portals.insert(portal.to_vec(), Portal { statement, results: read_formats(body)? });
        let Statement { sql, parameters, .. } = &self.statements[statement];
        let sql = if statement == 0 { &format!("EXECUTE {}", escaped(name)) } else { sql };
        let arguments = arguments.into_iter().enumerate().map(|(index, value)| {
            let oid = parameters.get(index).copied().unwrap_or_default();
            format!("${}={}", index + 1, values::text(value, oid, formats.is_binary(index)))
        });
        let repeated = (self.just_parsed.take() != Some(statement)).then(|| sql.clone());
        Some(Part::new(&verb(sql), joined(repeated.into_iter().chain([joined(arguments, " ")]), "\n")))
    }

    fn statement(&self, name: &[u8]) -> usize {
        self.prepared.get(name).copied().unwrap_or_default()
    }

    fn select_portal(&mut self, name: &[u8]) {
        self.current = self.portals.get(name).cloned().unwrap_or_default();
    }
}

/// A count of 16 bits, and so many items.
fn list<'a, T>(body: &mut Scanner<'a>, item: impl Fn(&mut Scanner<'a>) -> Option<T>) -> Option<Vec<T>> {
    (0..body.big_endian(2)?).map(|_| item(body)).collect()
}

fn read_formats(body: &mut Scanner<'_>) -> Option<Formats> {
    Some(Formats(list(body, |body| Some(body.big_endian(2)? == 1))?.into()))
}

/// The first word after any comments, in upper case.
fn verb(mut sql: &str) -> String {
    loop {
        sql = sql.trim_start_matches(|c: char| c.is_whitespace() || c == '(');
        let comment = [("--", "\n"), ("/*", "*/")].into_iter().find(|(start, _)| sql.starts_with(start));
        let Some((_, end)) = comment else { break };
        sql = sql.split_once(end).map_or("", |(_, rest)| rest);
    }
    let word = sql.split(|c: char| !c.is_ascii_alphabetic() && c != '_').next();
    word.filter(|word| !word.is_empty()).map_or_else(|| "query".to_owned(), str::to_uppercase)
}

/// How much of a prepared statement each of its executions shows.
const REPEATED_CHARS_MAX: usize = 500;
