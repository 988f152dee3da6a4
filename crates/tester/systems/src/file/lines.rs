//! Refuses a second command in a text whose lines are joined. It would never run, and so could never fail.
//!
//! Which words are programs is known only on the host. So a line counts as a command unless it cannot be one.

use std::path::Path;

use ovid_shell::{Word, commands, is_executable, program};

use crate::file::document::{Item, Mistake};

/// `base` is the folder of the file.
pub(super) fn check_lines<'a>(items: impl IntoIterator<Item = Item<'a>>, base: &Path) -> Result<(), Mistake> {
    for item in items.into_iter().flat_map(Item::list) {
        let (text, key) = (item.text()?, item.key);
        if let Some(line) = line_after_comment(text) {
            let what = format!(
                "the lines of `{key}` are joined, so `{line}` would become part of the comment before it, and \
                 not a second command. Move the comment above the key"
            );
            return Err(item.mistake_at(line, what));
        }
        if let Some(line) = second_command(text, base) {
            let what = format!(
                "`{line}` may be a second command, but the lines of `{key}` are joined, so it would become \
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

/// A line that may be a command of its own, but would become arguments of the line before it.
fn second_command<'a>(text: &'a str, base: &Path) -> Option<&'a str> {
    let all = commands(text);
    let mut previous: &[Word] = &[];
    for words in &all {
        for (place, word) in words.iter().enumerate() {
            if text[word.span.start..].starts_with('#') {
                return None;
            }
            let gap = previous.last().map_or("", |it| &text[it.span.end..word.span.start]);
            // Any other character in the gap is an operator or a backslash.
            let is_joined = gap.contains('\n') && gap.chars().all(|it| it.is_whitespace() || it == ')');
            let is_awaited = !gap.contains(')') && wants_argument(program(previous));
            if is_joined && !is_awaited && !is_argument(word, base) {
                return text[word.span.start..].lines().next();
            }
            previous = &words[..=place];
            if let Some(line) = quoted_script(text, previous).and_then(|it| second_command(it, base)) {
                return Some(line);
            }
        }
    }
    None
}

/// The script of `sh -c`, if the words end with one. Its lines are joined like all others.
fn quoted_script<'a>(text: &'a str, words: &[Word]) -> Option<&'a str> {
    let [.., shell, option, script] = words else { return None };
    let takes_script = ["sh", "bash", "dash"].contains(&shell.name()) && option.text.ends_with('c');
    let spelling = text[script.span.clone()].strip_prefix(['\'', '"'])?;
    spelling.strip_suffix(['\'', '"']).filter(|_| takes_script)
}

/// Whether a word is an option, a redirection, a number, an address, a placeholder or a file of data.
fn is_argument(Word { text, .. }: &Word, base: &Path) -> bool {
    let after_number = text.trim_start_matches(|it: char| it.is_ascii_digit());
    if text.starts_with('-') || after_number.is_empty() || after_number.starts_with(['<', '>']) {
        return true;
    }
    // The shell's own `:`, `{` and `.` are commands, and a variable may be or precede one.
    if text.len() == 1 || text.contains(['=', '$']) {
        return false;
    }
    let path = base.join(text);
    text.contains(':')
        || text.starts_with('{')
        || text.contains(['/', '.']) && path.exists() && !is_executable(&path)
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

/// Programs that do nothing useful without another program, a script or a subcommand as their first operand.
const LAUNCHERS: &str = "bash bun cargo dash deno docker dotnet git go java node nohup npm npx perl php pnpm python \
    ruby setsid sh stdbuf sudo uv xargs";

#[cfg(test)]
mod tests {
    use super::*;

    fn ignored_line(text: &str) -> Option<&str> {
        line_after_comment(text).or_else(|| second_command(text, Path::new("/")))
    }

    #[test]
    fn a_line_that_would_never_run_is_found() {
        for (first, second) in [
            ("true", "false"),
            ("pytest -q", "./audit"),
            ("ask a | grep 1", "ask b | grep 2"),
            ("ask a", "         installed-later b"),
            ("ask a", "total=$(ask b)"),
            ("total=$(ask a)", "[ $total = 1 ]"),
            ("ask a", "! ask b"),
            ("make", "./audit"),
            ("ask a", "MODE=x:y cat b"),
            ("ask a", "  $TOOL b"),
            ("find -exec ask {} \\;", "audit"),
            ("ask a # why", "  && ask b"),
        ] {
            assert_eq!(ignored_line(&format!("{first}\n{second}")), Some(second.trim()));
        }
        assert_eq!(ignored_line("bash -ec 'ask a\n  audit'"), Some("audit"));
    }

    #[test]
    fn a_line_that_continues_a_command_is_accepted() {
        for text in [
            "ask a &&\nask b",
            "ask a\n| grep b",
            "ask a \\\nask b",
            "ask\n--all",
            "ask\n  n1:80\n  {address}\n  17\n  2>log",
            "ask\n  /etc/passwd",
            "go\ntest ./...",
            "flock lock\ntest -e a",
            "poetry run\npytest",
            "if ask; then\n  audit; fi",
            "ask '#'\n--all # why\n",
            "ask --query 'first;\nsecond\nthird'",
        ] {
            assert_eq!(ignored_line(text), None, "{text}");
        }
    }
}
