//! Notices a second command in a text whose lines are joined.

use std::path::Path;

use ovid_agent::text::{print_note, printable};
use ovid_images::container::Container;
use ovid_shell::{Word, commands, is_executable, program};

use super::released;
use crate::document::{Item, Mistake, Table};

/// Refuses a command whose result seems to ignore one of its lines, or warns if 0.4.0 accepted the file.
/// `base` is the folder of the file.
pub(super) fn check_lines<'a>(
    top: &Table<'_>,
    items: impl IntoIterator<Item = Item<'a>>,
    base: &Path,
    container: Option<&Container>,
) -> Result<(), Mistake> {
    for item in items.into_iter().flat_map(Item::list) {
        if let Some(line) = second_command(item.text()?, base, container) {
            let what = format!(
                "`{line}` looks like a second command, but the lines of `{}` are joined, so it would become \
                 arguments. Put && between two commands, or indent a line that continues one",
                item.key
            );
            let mistake = item.mistake_at(line, what);
            if !released::has_only_old_keys(top) {
                return Err(mistake);
            }
            print_note(&printable(&format!("Warning: line {}: {}.", mistake.line, mistake.what), ""));
        }
    }
    Ok(())
}

/// A line that is plainly a command of its own, but would become arguments of the line before it. An
/// indented line is a continuation. `base` is the working directory, unless it runs in a container.
fn second_command<'a>(text: &'a str, base: &Path, container: Option<&Container>) -> Option<&'a str> {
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
