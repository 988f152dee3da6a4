//! Decodes text files, accepting the encodings and line endings that common editors, shells and operating
//! systems produce.

use std::io::{self, Cursor, Read};
use std::mem;

use thiserror::Error;

/// The error for an invalid byte in a file that must be text.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error("line {line} has {what}; save the file as UTF-8")]
pub struct NotText {
    /// The line number, starting at 1.
    pub line: usize,
    /// A human-readable description of the byte.
    pub what: String,
}

/// Decodes a whole text file. Removes byte order marks, and converts all line endings to newlines.
pub fn plain(bytes: &[u8]) -> Result<String, NotText> {
    let mut utf8 = Vec::with_capacity(bytes.len());
    Utf8Reader::new(bytes).read_to_end(&mut utf8).expect("reading from memory cannot fail");
    // A file without any newline is assumed to use classic Mac OS line endings.
    let line_end = if utf8.contains(&b'\n') { b'\n' } else { b'\r' };
    let not_text = |bytes: &[u8], at: usize, what: String| {
        let line = bytes[..at].split(|byte| *byte == line_end).count();
        NotText { line, what }
    };
    let text = String::from_utf8(utf8).map_err(|error| {
        let at = error.utf8_error().valid_up_to();
        not_text(error.as_bytes(), at, described(error.as_bytes()[at]))
    })?;
    if let Some(at) = text.find('\0') {
        let what = "a null character, which suggests UTF-16 without a byte order mark".to_owned();
        return Err(not_text(text.as_bytes(), at, what));
    }
    if !text.contains('\r') {
        return Ok(text);
    }
    let lines = text.split(char::from(line_end)).map(|line| line.trim_end_matches('\r'));
    Ok(lines.collect::<Vec<_>>().join("\n"))
}

/// Describes a byte that is not UTF-8, with the character that was probably meant.
fn described(byte: u8) -> String {
    let meant = match byte {
        0x80..=0x9f => WINDOWS_1252.chars().nth(usize::from(byte) - 0x80),
        _ => Some(char::from(byte)),
    };
    let hint = meant.filter(|meant| !meant.is_control() && *meant != '\u{ad}');
    let hint = hint.map_or_default(|meant| format!(" ({meant} in Windows-1252)"));
    format!("the byte \\x{byte:02x}{hint}, which is not UTF-8")
}

/// The characters of Windows-1252 in the range where Latin-1 has control characters.
const WINDOWS_1252: &str = "€\u{81}‚ƒ„…†‡ˆ‰Š‹Œ\u{8d}Ž\u{8f}\u{90}‘’“”•–—˜™š›œ\u{9d}žŸ";

/// Returns the first character in `line` that is invisible or could be mistaken for ASCII configuration
/// syntax.
pub fn look_alike(line: &str) -> Option<char> {
    // Spaces, dashes and quotes from word processors, and the fullwidth forms of ASCII characters.
    let misleads = |character: &char| {
        matches!(character, '\u{a0}' | '\u{ad}' | '«' | '»' | '\u{2000}'..='\u{200b}' | '\u{200e}'..='\u{2015}')
            || matches!(character, '\u{2018}'..='\u{201f}' | '\u{2028}'..='\u{202f}' | '‹' | '›' | '\u{205f}'..='\u{206f}')
            || matches!(character, '−' | '\u{3000}' | '\u{feff}' | '\u{ff01}'..='\u{ff5e}')
    };
    line.chars().find(misleads)
}

/// A reader that converts UTF-16 with a byte order mark to UTF-8. It removes a UTF-8 byte order mark, and
/// passes all other input through unchanged.
#[derive(Debug)]
pub struct Utf8Reader<R> {
    from: R,
    encoding: Encoding,
    /// Bytes that are not decoded yet.
    raw: Vec<u8>,
    ready: Cursor<Vec<u8>>,
}

#[derive(Clone, Copy, Debug)]
enum Encoding {
    /// The bytes so far may be the beginning of a byte order mark.
    Unknown,
    Utf8,
    Utf16(fn([u8; 2]) -> u16),
}

const MARKS: [(&[u8], Encoding); 3] = [
    (b"\xef\xbb\xbf", Encoding::Utf8),
    (b"\xff\xfe", Encoding::Utf16(u16::from_le_bytes)),
    (b"\xfe\xff", Encoding::Utf16(u16::from_be_bytes)),
];

impl<R: Read> Utf8Reader<R> {
    /// Wraps the reader `from`.
    pub fn new(from: R) -> Self {
        Self { from, encoding: Encoding::Unknown, raw: Vec::new(), ready: Cursor::default() }
    }

    /// Decodes as much as possible.
    fn decode(&mut self, is_last: bool) {
        if matches!(self.encoding, Encoding::Unknown) {
            let begins = |mark: &[u8]| mark.len() > self.raw.len() && mark.starts_with(&self.raw);
            if !is_last && MARKS.iter().any(|(mark, _)| begins(mark)) {
                return;
            }
            let found = MARKS.iter().find(|(mark, _)| self.raw.starts_with(mark));
            let (mark, encoding) = found.copied().unwrap_or((b"", Encoding::Utf8));
            self.encoding = encoding;
            self.raw.drain(..mark.len());
        }
        let ready = match self.encoding {
            Encoding::Utf16(unit) => self.decode_utf16(unit, is_last).into_bytes(),
            _ => mem::take(&mut self.raw),
        };
        self.ready = Cursor::new(ready);
    }

    fn decode_utf16(&mut self, unit: fn([u8; 2]) -> u16, is_last: bool) -> String {
        let mut units: Vec<u16> = self.raw.as_chunks().0.iter().copied().map(unit).collect();
        if !is_last {
            // Hold back a trailing high surrogate until the rest of the pair arrives.
            units.pop_if(|last| (0xd800..0xdc00).contains(last));
        }
        self.raw.drain(..units.len() * 2);
        let is_broken = is_last && !mem::take(&mut self.raw).is_empty();
        let broken = is_broken.then_some(Ok(char::REPLACEMENT_CHARACTER));
        let characters = char::decode_utf16(units).chain(broken);
        characters.map(|character| character.unwrap_or(char::REPLACEMENT_CHARACTER)).collect()
    }
}

impl<R: Read> Read for Utf8Reader<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        loop {
            let count = self.ready.read(buffer)?;
            if count > 0 || buffer.is_empty() {
                return Ok(count);
            }
            if matches!(self.encoding, Encoding::Utf8) {
                return self.from.read(buffer);
            }
            let mut read = [0; READ_BYTES];
            let count = self.from.read(&mut read)?;
            self.raw.extend_from_slice(&read[..count]);
            if count == 0 && self.raw.is_empty() {
                return Ok(0);
            }
            self.decode(count == 0);
        }
    }
}

const READ_BYTES: usize = 8 * 1024;

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const TEXT: &str = "Zürich\n\n東京 👩\n";

    fn utf16(text: &str, unit: fn(u16) -> [u8; 2]) -> Vec<u8> {
        format!("\u{feff}{text}").encode_utf16().flat_map(unit).collect()
    }

    /// Returns `text` as various editors and systems would save it.
    fn forms(text: &str) -> Vec<Vec<u8>> {
        let windows = text.replace('\n', "\r\n");
        vec![
            text.into(),
            format!("\u{feff}{text}").into(),
            windows.clone().into(),
            // Converted to CRLF twice.
            text.replace('\n', "\r\r\n").into(),
            // Classic Mac OS.
            text.replace('\n', "\r").into(),
            utf16(&windows, u16::to_le_bytes),
            utf16(text, u16::to_be_bytes),
        ]
    }

    #[test]
    fn every_encoding_decodes_to_the_same_text() {
        for (number, form) in forms(TEXT).iter().enumerate() {
            assert_eq!(plain(form).as_deref(), Ok(TEXT), "form {number}");
        }
        assert_eq!(plain(b"").as_deref(), Ok(""));
    }

    #[test]
    fn an_invalid_byte_is_reported_with_its_line() {
        let error = |bytes: &[u8]| plain(bytes).expect_err("no text").to_string();
        assert_eq!(
            error(b"a\r\ncaf\xe9"),
            "line 2 has the byte \\xe9 (é in Windows-1252), which is not UTF-8; save the file as UTF-8"
        );
        assert!(error(b"a\r\r\x93b\x94").starts_with("line 3 has the byte \\x93 (“ in Windows-1252), "));
        assert!(error(b"\x81").starts_with("line 1 has the byte \\x81, "));
        let unmarked: Vec<u8> = "{}".encode_utf16().flat_map(u16::to_le_bytes).collect();
        assert!(error(&unmarked).starts_with("line 1 has a null character, which suggests UTF-16 without"));
    }

    #[test]
    fn characters_of_word_processors_are_found() {
        assert_eq!(look_alike("{\"a\": “b”}"), Some('“'));
        assert_eq!(look_alike("\u{a0}a = 1"), Some('\u{a0}'));
        assert_eq!(look_alike("Zürich = '東京'"), None);
    }

    /// A reader that returns its bytes in pieces of one size.
    struct Pieces<'a>(&'a [u8], usize);

    impl Read for Pieces<'_> {
        fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
            let count = self.1.min(buffer.len());
            self.0.read(&mut buffer[..count])
        }
    }

    proptest! {
        #[test]
        fn the_sizes_of_reads_do_not_matter(text in "[a\u{feff}é👩\n]{0,6}", size in 1usize..5) {
            for form in [text.clone().into(), utf16(&text, u16::to_le_bytes), utf16(&text, u16::to_be_bytes)] {
                let mut read = String::new();
                Utf8Reader::new(Pieces(&form, size)).read_to_string(&mut read).expect("UTF-8");
                let text = if form == text.as_bytes() { text.strip_prefix('\u{feff}').unwrap_or(&text) } else { &text };
                prop_assert_eq!(&read, text);
            }
        }

        #[test]
        fn any_bytes_are_read_to_their_end(bytes: Vec<u8>, mark in 0usize..3, size in 1usize..5) {
            let bytes = [MARKS[mark].0, &bytes].concat();
            let mut read = Vec::new();
            Utf8Reader::new(Pieces(&bytes, size)).read_to_end(&mut read).expect("readable");
            if mark == 0 {
                prop_assert_eq!(&read, &bytes[3..]);
            } else {
                prop_assert!(String::from_utf8(read).is_ok());
            }
        }
    }
}
