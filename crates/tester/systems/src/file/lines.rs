//! Refuses a second command in a text whose lines are joined. It would never run, and so could never fail.

use std::path::Path;

use ovid_images::container::Container;
use ovid_shell::{Word, commands, in_path, is_executable, program};

use crate::document::{Item, Mistake};

/// `base` is the working directory, unless the commands run in a container.
pub(super) fn check_lines<'a>(
    items: impl IntoIterator<Item = Item<'a>>,
    base: &Path,
    container: Option<&Container>,
) -> Result<(), Mistake> {
    for item in items.into_iter().flat_map(Item::list) {
        let (text, key) = (item.text()?, item.key);
        if let Some(line) = line_after_comment(text) {
            let what = format!(
                "the lines of `{key}` are joined, so `{line}` would become part of the comment before it, and \
                 not a second command. Move the comment above the key"
            );
            return Err(item.mistake_at(line, what));
        }
        if let Some(line) = second_command(text, base, container) {
            let what = format!(
                "`{line}` looks like a second command, but the lines of `{key}` are joined, so it would become \
                 arguments and never run. End the line before it with && to run both, or with \\ to continue it"
            );
            return Err(item.mistake_at(line, what));
        }
    }
    Ok(())
}

fn line_after_comment(text: &str) -> Option<&str> {
    let comment = commands(text).into_iter().flatten().find(|it| text[it.span.start..].starts_with('#'))?;
    let mut later = text[comment.span.start..].lines().skip(1).map(str::trim);
    later.find(|line| !line.is_empty() && !line.starts_with('#'))
}

/// A line that is a command of its own, but would become arguments of the line before it. An indented line is
/// a continuation, unless it repeats a program of the text.
fn second_command<'a>(text: &'a str, base: &Path, container: Option<&Container>) -> Option<&'a str> {
    let margin = |word: &Word| {
        let line = &text[text[..word.span.start].rfind('\n').map_or(0, |at| at + 1)..];
        line.len() - line.trim_start().len()
    };
    let all = commands(text);
    let programs: Vec<_> = all.iter().filter_map(|words| program(words).first()).collect();
    for words in all.iter().map(|words| program(words)) {
        for (place, word) in words.iter().enumerate().skip(1) {
            let gap = &text[words[place - 1].span.end..word.span.start];
            if !gap.contains('\n') || gap.contains('\\') {
                continue;
            }
            let is_repeated = programs.iter().any(|it| it.text == word.text);
            let is_second = if margin(word) > margin(&words[0]) {
                is_repeated && !wants_argument(&words[..place])
            } else {
                word.text == words[0].text
                    || container.is_some_and(|it| is_program_in(it, word))
                    || (is_repeated || is_command(text, &words[place..], base))
                        && !wants_argument(&words[..place])
            };
            if is_second {
                return text[word.span.start..].lines().next();
            }
        }
    }
    None
}

/// Whether the words begin with a program, perhaps after variables for it on the same line.
fn is_command(text: &str, words: &[Word], base: &Path) -> bool {
    let first = &words[0];
    let is_variable = first.text.starts_with(|it: char| it.is_ascii_uppercase()) && first.text.contains('=');
    let is_on_line = |word: &&Word| !text[first.span.start..word.span.start].contains('\n');
    let behind = program(words).first().filter(|_| is_variable).filter(is_on_line);
    [Some(first), behind].into_iter().flatten().any(|word| is_program(text, word, base))
}

fn is_script(word: &Word, base: &Path) -> bool {
    word.text.contains('/') && is_executable(&base.join(word.text.trim_start_matches("$PWD/")))
}

fn is_program(text: &str, word: &Word, base: &Path) -> bool {
    let spelling = &text[word.span.start..];
    let value = spelling.trim_start_matches(|it: char| it.is_ascii_alphanumeric() || it == '_');
    let assigns_output = ["=$(", "=\"$(", "=`"].iter().any(|it| value.starts_with(it));
    // The build may not have made the program yet.
    let is_unbuilt = word.text.starts_with("./") && !base.join(&word.text).exists();
    let is_installed = !word.text.contains('/') && in_path(&word.text).is_some();
    assigns_output
        || is_script(word, base)
        || is_unbuilt
        || is_installed
        || COMMON.split(' ').any(|it| it == word.name())
}

fn is_program_in(container: &Container, word: &Word) -> bool {
    let is_executable = |path: &Path| container.image.mode(path).is_some_and(|it| it & 0o111 != 0);
    word.text.contains('/') && is_executable(&container.root.directory.join(&word.text))
        || !container.has_shell() && !word.text.starts_with('-')
}

/// Whether the next word of a command is an argument, even if it is the name of a program.
fn wants_argument(words: &[Word]) -> bool {
    let [first, rest @ ..] = words else { return true };
    let last = rest.last().map_or("", |it| &it.text);
    let name = first.name().trim_end_matches(|it: char| it.is_ascii_digit() || it == '.');
    let operands = rest.iter().filter(|it| !it.text.starts_with('-')).count();
    last.ends_with(['<', '>'])
        || ["--", "-m"].contains(&last)
        || ["run", "exec"].contains(&last) && (operands == 1 || name == "docker")
        || operands == 0 && LAUNCHERS.split(' ').any(|it| it == name)
        || operands == 1 && ["chroot", "flock", "ssh"].contains(&name)
}

/// The shell's own words, and programs that a host may have although this machine's `PATH` does not.
const COMMON: &str = "! . [ [[ bash cargo case cd cmp curl docker eval exec exit export for grep if java make npm \
    ovid-control psql pytest python python3 set sh source test until while";
/// Programs whose first operand is another program, a script or a subcommand.
const LAUNCHERS: &str = "bash bun cargo dash deno docker dotnet git go gradle java make mvn node nohup npm npx perl \
    php pnpm python ruby setsid sh stdbuf sudo uv xargs yarn";

#[cfg(test)]
mod tests {
    use super::*;

    fn ignored_line(text: &str) -> Option<&str> {
        line_after_comment(text).or_else(|| second_command(text, Path::new("/"), None))
    }

    #[test]
    fn a_line_that_would_never_run_is_found() {
        for (first, second) in [
            ("true", "false"),
            ("pytest -q", "./audit"),
            ("ask a | grep 1", "ask b | grep 2"),
            ("ask a", "         ask b"),
            ("ask a", "total=$(ask b)"),
            ("ask a", "! ask b"),
            ("ask a", "cat b"),
            ("ask a", "MODE=x cat b"),
            ("ask a", "$PWD/bin/sh b"),
            ("python3 ask.py run", "./audit"),
            ("ask a # why", "  && ask b"),
        ] {
            assert_eq!(ignored_line(&format!("{first}\n{second}")), Some(second.trim()));
        }
    }

    #[test]
    fn a_line_that_continues_a_command_is_accepted() {
        for text in [
            "ask a &&\nask b",
            "ask a \\\nask b",
            "ask\n--all",
            "ask\n  cat",
            "go\ntest ./...",
            "python3.11 -S\n./audit",
            "flock lock\ntest -e a",
            "ask '#'\n--all # why\n",
            "dd\nif=a",
            "ask\n--with cat",
            "poetry run\npytest",
        ] {
            assert_eq!(ignored_line(text), None, "{text}");
        }
    }
}
