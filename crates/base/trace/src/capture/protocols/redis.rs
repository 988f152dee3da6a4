//! RESP2 and RESP3, the protocols of Redis, with inline commands and the stream from a primary to a replica.
//!
//! The parser keeps its own stack, so that the depth of a value is limited only by its size.

use super::side::{Part, Side};
use super::text::{SHOWN_BYTES_MAX, escaped, is_one_of, word};
use crate::capture::scanner::Scanner;

/// An inline command is any line of text, so only its reply shows the protocol.
pub(super) fn is_exchange(client: &[u8], server: &[u8]) -> bool {
    let mut scanner = Scanner::new(client, 0);
    if scanner.literal("*").is_some() {
        return scanner.number(1..=10, 10).is_some() && scanner.literal("\r\n$").is_some();
    }
    client.first().is_some_and(u8::is_ascii_alphabetic)
        && client.contains(&b'\n')
        && scan(&mut Scanner::new(server, 0), &mut Vec::new()).is_some()
}

pub(super) fn decode(client: &mut Side<'_>, server: &mut Side<'_>) {
    let mut is_replica = false;
    while !client.rest().is_empty() {
        let value = Value::read(client.rest());
        is_replica |= is_one_of(value.name(), &["SYNC", "PSYNC"]);
        client.push(value.size, Part::new(&value.command(), value.text()));
    }
    while let Some(&sign) = server.rest().first() {
        if is_replica && let Some(size) = snapshot_size(server.rest()) {
            let text = format!("{} bytes", size.min(server.rest().len()));
            server.push(size, Part::new("snapshot", text));
            continue;
        }
        let value = Value::read(server.rest());
        let kind = match sign {
            b'*' | b'\n' if is_replica => &value.command(),
            b'*' if is_one_of(value.name(), &["message", "pmessage", "smessage"]) => "push",
            b'>' => "push",
            b'-' | b'!' => "error",
            _ => "reply",
        };
        server.push(value.size, Part::new(kind, value.text()));
    }
}

/// A snapshot is a string without the final CRLF, or else lies between two copies of a random mark.
fn snapshot_size(data: &[u8]) -> Option<usize> {
    let mut scanner = Scanner::new(data, 0);
    let size = if scanner.literal("$")?.literal("EOF:").is_some() {
        let mark = scanner.line(MARK_BYTES)?;
        memchr::memmem::find(scanner.rest(), mark).map_or(usize::MAX, |start| start + mark.len())
    } else {
        let size = scanner.number(1..=18, 10)?;
        let contents = scanner.literal("\r\n")?.rest();
        (contents.starts_with(b"REDIS") || contents.starts_with(b"VALKEY")).then_some(size)?
    };
    Some(scanner.at.saturating_add(size))
}

struct Value<'a> {
    /// `usize::MAX` if the data ends first.
    size: usize,
    /// Without the brackets of the outermost aggregate.
    tokens: Vec<Token<'a>>,
}

#[derive(Clone, Copy, PartialEq)]
enum Token<'a> {
    Word(&'a [u8]),
    Nil,
    Open,
    Close,
}

impl<'a> Value<'a> {
    /// Whatever is not a value counts as words up to the end of its line.
    fn read(data: &'a [u8]) -> Self {
        let (mut scanner, mut tokens) = (Scanner::new(data, 0), Vec::new());
        if scan(&mut scanner, &mut tokens).is_some() {
            return Self { size: scanner.at, tokens };
        }
        let line = scanner.run(0..=usize::MAX, |&byte| byte != b'\n').unwrap_or_default();
        let words = line.split(u8::is_ascii_whitespace).filter(|word| !word.is_empty());
        tokens.extend(words.take(TOKENS_MAX).map(Token::Word));
        Self { size: scanner.literal("\n").map_or(usize::MAX, |scanner| scanner.at), tokens }
    }

    fn name(&self) -> &'a [u8] {
        if let Some(Token::Word(name)) = self.tokens.first() { name } else { b"" }
    }

    fn command(&self) -> String {
        match self.name() {
            // Both ends of a replication send newlines while they work on the snapshot.
            b"" if self.size == 1 => "keepalive".to_owned(),
            b"" => "command".to_owned(),
            name => escaped(name).to_uppercase(),
        }
    }

    fn text(&self) -> String {
        match self.tokens[..] {
            [] if self.size != usize::MAX => return "(empty)".to_owned(),
            [Token::Word(only @ [_, ..])] => return escaped(only),
            _ => {}
        }
        let (mut text, mut previous) = (String::new(), Token::Open);
        for &token in &self.tokens {
            if previous != Token::Open && token != Token::Close {
                text.push(' ');
            }
            match token {
                _ if text.len() > SHOWN_BYTES_MAX => break,
                Token::Word(bytes) => text += &word(bytes),
                Token::Nil => text += "(nil)",
                Token::Open => text.push('['),
                Token::Close => text.push(']'),
            }
            previous = token;
        }
        text
    }
}

/// Scans a complete value. After a failure, the scanner is at the element that is not valid.
fn scan<'a>(scanner: &mut Scanner<'a>, tokens: &mut Vec<Token<'a>>) -> Option<()> {
    let mut add = |token| tokens.extend((tokens.len() < TOKENS_MAX).then_some(token));
    // The number of elements that each open aggregate still lacks.
    let mut open: Vec<usize> = Vec::new();
    loop {
        let mut ahead = Scanner::new(scanner.rest(), 0);
        let element = element(&mut ahead)?;
        scanner.at += ahead.at;
        if let Some(lacking) = open.last_mut() {
            *lacking -= 1;
        }
        match element {
            Element::Single(token) => add(token),
            Element::Incomplete(beginning) => {
                add(Token::Word(beginning));
                return None;
            }
            Element::Aggregate(count) => {
                if !open.is_empty() {
                    add(Token::Open);
                }
                open.push(count);
            }
        }
        while open.pop_if(|lacking| *lacking == 0).is_some() && !open.is_empty() {
            add(Token::Close);
        }
        if open.is_empty() {
            return Some(());
        }
    }
}

enum Element<'a> {
    Single(Token<'a>),
    /// A string in which the data ends.
    Incomplete(&'a [u8]),
    Aggregate(usize),
}

fn element<'a>(scanner: &mut Scanner<'a>) -> Option<Element<'a>> {
    let sign = scanner.one_of(b"$=!*~>%|-+:,#(_")?;
    let line = scanner.line(usize::MAX)?;
    let number = || str::from_utf8(line).ok()?.parse::<i64>().ok();
    let count = || usize::try_from(number()?).ok();
    Some(match (sign, line) {
        (b'_', b"") | (b'$' | b'*', b"-1") => Element::Single(Token::Nil),
        (b'#', b"t") => Element::Single(Token::Word(b"true")),
        (b'#', b"f") => Element::Single(Token::Word(b"false")),
        (b':', _) if number().is_some() => Element::Single(Token::Word(line)),
        (b'+' | b'-' | b',' | b'(', _) => Element::Single(Token::Word(line)),
        (b'*' | b'~' | b'>', _) => Element::Aggregate(count()?),
        (b'%', _) => Element::Aggregate(count()?.checked_mul(2)?),
        // Attributes are a map, followed by the value that they describe.
        (b'|', _) => Element::Aggregate(count()?.checked_mul(2)? + 1),
        (b'$' | b'=' | b'!', _) => match scanner.take(count()?.checked_add(2)?) {
            Some(string) => Element::Single(Token::Word(string.strip_suffix(b"\r\n")?)),
            None => Element::Incomplete(scanner.take(scanner.rest().len())?),
        },
        _ => return None,
    })
}

const MARK_BYTES: usize = 40;
/// Each token takes at least one byte of the text.
const TOKENS_MAX: usize = SHOWN_BYTES_MAX;
