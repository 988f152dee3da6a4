//! Reads as much of a shell's command line as is needed to see which programs it starts.

use std::ops::Range;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use crate::container::Container;

pub(crate) struct Word {
    /// Without quotes. Variables are not expanded.
    pub(crate) text: String,
    pub(crate) span: Range<usize>,
}

/// Splits a line at its operators into commands, none of which is empty. A newline counts as a space.
pub(crate) fn commands(line: &str) -> Vec<Vec<Word>> {
    let mut commands = Vec::new();
    let mut words = Vec::new();
    let mut word: Option<Word> = None;
    let mut quote = None;
    let mut characters = line.char_indices();
    while let Some((at, character)) = characters.next() {
        if quote.is_none() {
            let is_operator = ";&|()".contains(character) && !line[..at].ends_with(['<', '>']);
            if is_operator || character.is_ascii_whitespace() || line[at..].starts_with("\\\n") {
                words.extend(word.take());
                if is_operator {
                    commands.push(std::mem::take(&mut words));
                }
                continue;
            }
        }
        let word = word.get_or_insert(Word { text: String::new(), span: at..at });
        match character {
            '\\' if quote != Some('\'') => word.text.extend(characters.next().map(|(_, next)| next)),
            '\'' | '"' | '`' if quote.is_none() => quote = Some(character),
            _ if quote == Some(character) => quote = None,
            _ => word.text.push(character),
        }
        word.span.end = characters.offset();
    }
    words.extend(word);
    commands.push(words);
    commands.retain(|words| !words.is_empty());
    commands
}

/// A command from its program on, without variables, keywords and wrappers such as `timeout 5`.
pub(crate) fn program(words: &[Word]) -> &[Word] {
    let is_prefix = |word: &&Word| {
        PREFIXES.contains(&word.name())
            || word.text.contains('=')
            || word.text.starts_with(|it: char| it == '-' || it.is_ascii_digit())
    };
    &words[words.iter().take_while(is_prefix).count()..]
}

/// The first character that makes a line more than a program with literal arguments.
pub(crate) fn first_syntax(line: &str) -> Option<char> {
    let line = line.trim();
    if line.trim_start_matches(|it: char| it.is_ascii_alphanumeric() || it == '_').starts_with('=') {
        return Some('=');
    }
    let (mut characters, mut quote) = (line.chars(), None);
    while let Some(character) = characters.next() {
        match (quote, character) {
            _ if quote == Some(character) => quote = None,
            (None | Some('"'), '\\') => {
                characters.next();
            }
            (None, '\'' | '"') => quote = Some(character),
            (None | Some('"'), '$' | '`') | (None, ';' | '&' | '|' | '<' | '>' | '(' | ')' | '*' | '\n') => {
                return Some(character);
            }
            _ => {}
        }
    }
    quote
}

/// A line that is plainly a command of its own, but would become arguments of the line before it. An
/// indented line is a continuation. `base` is the working directory, unless it runs in a container.
pub(crate) fn second_command<'a>(
    text: &'a str,
    base: &Path,
    container: Option<&Container>,
) -> Option<&'a str> {
    let margin = |word: &Word| {
        let line = &text[text[..word.span.start].rfind('\n').map_or(0, |at| at + 1)..];
        line.len() - line.trim_start().len()
    };
    for words in commands(text) {
        let words = program(&words);
        for (place, word) in words.iter().enumerate().skip(1) {
            let (first, previous) = (&words[0], &words[place - 1]);
            let gap = &text[previous.span.end..word.span.start];
            if !gap.contains('\n') || gap.contains('\\') || margin(word) > margin(first) {
                continue;
            }
            let is_program = COMMON.contains(&word.name())
                || ["test -", "test \"", "test $"].iter().any(|it| text[word.span.start..].starts_with(it))
                || word.text.contains('/') && is_executable(&base.join(&word.text));
            let wants_argument = previous.text == "--"
                || previous.text.ends_with(['<', '>'])
                || ["-m", "run", "exec"].contains(&previous.text.as_str())
                || !first.text.starts_with("./") && words[1..place].iter().all(|it| it.text.starts_with('-'));
            let is_in_image = |container: &Container| {
                let mode = container.image.mode(&container.root.directory.join(&word.text));
                word.text.contains('/') && mode.is_some_and(|it| it & 0o111 != 0)
            };
            let is_suspect =
                container.is_some_and(|it| is_in_image(it) || !it.has_shell() && !word.text.starts_with('-'));
            if is_suspect
                || word.text == first.text
                || first.text.starts_with('#')
                || is_program && !wants_argument
            {
                return text[word.span.start..].lines().next();
            }
        }
    }
    None
}

pub(crate) fn in_path(program: &str) -> Option<PathBuf> {
    let folders = std::env::var_os("PATH").unwrap_or_default();
    std::env::split_paths(&folders).map(|folder| folder.join(program)).find(|path| is_executable(path))
}

pub(crate) fn is_executable(path: &Path) -> bool {
    path.metadata().is_ok_and(|it| it.is_file() && it.mode() & 0o111 != 0)
}

impl Word {
    /// The last component of a path.
    pub(crate) fn name(&self) -> &str {
        self.text.rsplit('/').next().unwrap_or_default()
    }
}

const PREFIXES: [&str; 14] = [
    "!", "{", "do", "elif", "else", "env", "exec", "if", "nice", "then", "time", "timeout", "until", "while",
];
/// Programs that are rarely arguments.
const COMMON: [&str; 16] = [
    "[",
    "bash",
    "cargo",
    "cmp",
    "curl",
    "exit",
    "grep",
    "java",
    "make",
    "npm",
    "ovid-control",
    "psql",
    "pytest",
    "python",
    "python3",
    "sh",
];
