//! Reads as much of a shell's command line as is needed to see which programs it starts.

use std::ops::Range;

use ovid_agent::text::listed;

pub struct Word {
    /// Without quotes. Variables are not expanded.
    pub text: String,
    pub span: Range<usize>,
}

/// Splits a line at its operators into commands, none of which is empty. A newline counts as a space.
pub fn commands(line: &str) -> Vec<Vec<Word>> {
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
pub fn program(words: &[Word]) -> &[Word] {
    let is_prefix = |word: &&Word| {
        PREFIXES.contains(&word.name())
            || word.text.contains('=')
            || word.text.starts_with(|it: char| it == '-' || it.is_ascii_digit())
    };
    &words[words.iter().take_while(is_prefix).count()..]
}

/// The first character that makes a line more than a program with literal arguments.
pub fn first_syntax(line: &str) -> Option<char> {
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

/// A text as one word for a shell.
pub fn quoted(word: &str) -> String {
    shlex::try_quote(word).map_or_else(|_| word.to_owned(), Into::into)
}

/// Says that a name is none of the known ones, and suggests the nearest.
pub fn unknown(noun: &str, name: &str, known: &[impl AsRef<str>]) -> String {
    let known = known.iter().map(AsRef::as_ref);
    match known.clone().map(|known| (strsim::damerau_levenshtein(known, name), known)).min() {
        Some((..=2, nearest)) => format!("unknown {noun} `{name}`; did you mean `{nearest}`?"),
        _ => format!("unknown {noun} `{name}`; expected one of {}", listed(known)),
    }
}

impl Word {
    /// The last component of a path.
    pub fn name(&self) -> &str {
        self.text.rsplit('/').next().unwrap_or_default()
    }
}

const PREFIXES: [&str; 14] = [
    "!", "{", "do", "elif", "else", "env", "exec", "if", "nice", "then", "time", "timeout", "until", "while",
];

#[cfg(test)]
mod tests {
    use super::*;

    fn programs(line: &str) -> Vec<String> {
        commands(line).iter().map(|words| program(words)[0].name().to_owned()).collect()
    }

    #[test]
    fn the_programs_of_a_line_follow_its_operators_variables_and_wrappers() {
        assert_eq!(programs("cd 'a; b' && A=1 timeout 5 ./bin/go test 2>&1 | tee log"), ["cd", "go", "tee"]);
    }

    #[test]
    fn syntax_in_single_quotes_is_literal() {
        assert_eq!(first_syntax("get '$key' \"a b\""), None);
        assert_eq!(first_syntax("get \"$key\""), Some('$'));
        assert_eq!(first_syntax("KEY=1 get"), Some('='));
        assert_eq!(first_syntax("get 'key"), Some('\''));
    }

    #[test]
    fn a_quoted_text_is_read_back_as_one_word() {
        for text in ["", "a b", "it's", "$(date); \"x\""] {
            let [words] = &commands(&quoted(text))[..] else { panic!("{text} is several commands") };
            assert_eq!(words.iter().map(|word| &word.text).collect::<Vec<_>>(), [text]);
        }
    }
}
