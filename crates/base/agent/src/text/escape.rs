//! Escapes text so that it is safe to display.

use std::borrow::Cow;
use std::fmt::Write as _;
use std::io::{self, IsTerminal, Write};
use std::str;

use super::output::mark_closed;

/// Returns `text` as a single line that is safe for a terminal. Characters that would control the terminal,
/// or reorder or hide text, are replaced with escapes such as `\u{1b}`.
///
/// Characters in `keep` stay unchanged. To allow several lines, include a newline in `keep`.
pub fn printable<'t>(text: &'t str, keep: &str) -> Cow<'t, str> {
    let stays = |character: char| is_harmless(character) || keep.contains(character);
    if text.chars().all(stays) {
        return Cow::Borrowed(text);
    }
    let mut shown = String::with_capacity(text.len() + 8);
    for character in text.chars() {
        match character {
            character if stays(character) => shown.push(character),
            '\t' => shown.push('→'),
            '\r' => shown.push('␍'),
            '\n' => shown.push('␤'),
            '\u{200b}' | '\u{feff}' => shown.push('⍽'),
            character => drop(write!(shown, "\\u{{{:x}}}", u32::from(character))),
        }
    }
    Cow::Owned(shown)
}

/// Like [`printable`], but bytes that are not UTF-8 become escapes such as `\xfc`.
pub fn printable_bytes(bytes: &[u8], keep: &str) -> String {
    let mut shown = String::with_capacity(bytes.len());
    for chunk in bytes.utf8_chunks() {
        shown.push_str(&printable(chunk.valid(), keep));
        for byte in chunk.invalid() {
            let _ = write!(shown, "\\x{byte:02x}");
        }
    }
    shown
}

/// Whether a terminal displays the character in place, without any other effect.
fn is_harmless(character: char) -> bool {
    // The zero-width non-joiner and joiner are invisible, but Persian and Indic scripts and composed emoji
    // need them.
    let joins = matches!(character, '\u{200c}' | '\u{200d}');
    joins || !(character.is_control() || is_format(character) || is_noncharacter(character))
}

/// Whether the character is in Unicode's category Cf, or separates lines or paragraphs.
fn is_format(character: char) -> bool {
    matches!(
        character,
        '\u{ad}'
            | '\u{600}'..='\u{605}'
            | '\u{61c}'
            | '\u{6dd}'
            | '\u{70f}'
            | '\u{890}'..='\u{891}'
            | '\u{8e2}'
            | '\u{180e}'
            | '\u{200b}'..='\u{200f}'
            | '\u{2028}'..='\u{202e}'
            | '\u{2060}'..='\u{2064}'
            | '\u{2066}'..='\u{206f}'
            | '\u{feff}'
            | '\u{fff9}'..='\u{fffb}'
            | '\u{110bd}'
            | '\u{110cd}'
            | '\u{13430}'..='\u{1343f}'
            | '\u{1bca0}'..='\u{1bca3}'
            | '\u{1d173}'..='\u{1d17a}'
            | '\u{e0001}'
            | '\u{e0020}'..='\u{e007f}'
    )
}

/// Whether the character is a noncharacter, which no text may contain.
fn is_noncharacter(character: char) -> bool {
    matches!(character, '\u{fdd0}'..='\u{fdef}') || u32::from(character) & 0xfffe == 0xfffe
}

/// Returns a writer for printing untrusted text to standard output. It escapes the text only if the output is
/// a terminal, not a pipe or a file.
pub fn stdout() -> Shown<io::Stdout> {
    let stdout = io::stdout();
    let is_terminal = stdout.is_terminal();
    Shown::new(stdout, is_terminal)
}

/// A writer that escapes text if the output is a terminal, and otherwise passes it on unchanged.
#[derive(Debug)]
pub struct Shown<W> {
    out: W,
    is_terminal: bool,
    /// An incomplete character at the end of the last write.
    incomplete: Vec<u8>,
}

impl<W: Write> Shown<W> {
    /// Wraps the writer `out`.
    pub fn new(out: W, is_terminal: bool) -> Self {
        Self { out, is_terminal, incomplete: Vec::new() }
    }
}

impl<W: Write> Write for Shown<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if !self.is_terminal {
            return self.out.write(bytes).map_err(mark_closed);
        }
        let mut text = std::mem::take(&mut self.incomplete);
        text.extend_from_slice(bytes);
        self.incomplete = text.split_off(whole_bytes(&text));
        self.out.write_all(printable_bytes(&text, "\n\t").as_bytes())?;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.out.flush().map_err(mark_closed)
    }
}

/// Returns the length of `text`, excluding an incomplete character at its end.
fn whole_bytes(text: &[u8]) -> usize {
    let last = text.utf8_chunks().last().map_or(&[][..], |chunk| chunk.invalid());
    let is_begun = str::from_utf8(last).is_err_and(|error| error.error_len().is_none());
    text.len() - if is_begun { last.len() } else { 0 }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn ordinary_text_stays() {
        for text in ["", "a  b", "Zürich 東京\u{3000}大阪", "10\u{a0}000 €", "👩\u{200d}💻", "\\x1b[31m"]
        {
            assert!(matches!(printable(text, ""), Cow::Borrowed(same) if same == text), "{text}");
        }
    }

    #[test]
    fn characters_that_control_a_terminal_or_reorder_text_are_escaped() {
        assert_eq!(printable("\x1b[2J\x07\u{9b}1m\x7f", ""), "\\u{1b}[2J\\u{7}\\u{9b}1m\\u{7f}");
        assert_eq!(printable("a\u{202e}cod.exe\u{200f}", ""), "a\\u{202e}cod.exe\\u{200f}");
        assert_eq!(printable("a\r\n\tb\u{2028}c", ""), "a␍␤→b\\u{2028}c");
        assert_eq!(printable("a\n\tb\x1b", "\n\t"), "a\n\tb\\u{1b}");
    }

    fn written(parts: &[&[u8]], is_terminal: bool) -> Vec<u8> {
        let mut shown = Shown::new(Vec::new(), is_terminal);
        for part in parts {
            shown.write_all(part).expect("writing to a vector cannot fail");
        }
        shown.out
    }

    #[test]
    fn bytes_are_only_changed_for_a_terminal() {
        let answer = b"messages \x1b[2J\xfc\r,\xc3\n";
        assert_eq!(written(&[answer], false), answer);
        assert_eq!(written(&[answer], true), "messages \\u{1b}[2J\\xfc␍,\\xc3\n".as_bytes());
    }

    proptest! {
        #[test]
        fn the_sizes_of_writes_do_not_matter(text: String, cuts in proptest::collection::vec(any::<proptest::sample::Index>(), 0..4)) {
            let bytes = text.as_bytes();
            let mut cuts: Vec<usize> = cuts.iter().map(|cut| cut.index(bytes.len() + 1)).chain([0, bytes.len()]).collect();
            cuts.sort_unstable();
            let parts: Vec<&[u8]> = cuts.windows(2).map(|cut| &bytes[cut[0]..cut[1]]).collect();
            prop_assert_eq!(written(&parts, true), printable(&text, "\n\t").into_owned().into_bytes());
        }
    }
}
