//! Describes a step in terms that most edits of a program leave unchanged.

/// A kind of message, of use of the disk, or of assertion.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Label {
    /// One of [`VERBS`], followed by the words of the message or of the file's name.
    pub(crate) text: String,
    /// The length, rounded down to a power of two.
    pub(crate) bytes: u64,
}

impl Label {
    /// Numbers are left out, and so are words with digits inside, which are mostly identifiers.
    pub(crate) fn new(verb: &str, data: &[u8], bytes: u64) -> Self {
        // The letters in compressed or encrypted data are chance, as are short words in other binary data.
        let is_binary = data.iter().any(|byte| byte.is_ascii_control() && !byte.is_ascii_whitespace());
        let is_noise = is_binary && 4 * data.iter().filter(|byte| !byte.is_ascii()).count() > data.len();
        let (data, mut words) = (if is_noise { &[] } else { data }, Vec::new());
        for (place, token) in data.split(|byte| !byte.is_ascii_alphanumeric()).enumerate() {
            let (word, rest) = token.split_at(token.iter().take_while(|it| it.is_ascii_alphabetic()).count());
            let shortest = match place {
                _ if is_binary => 3,
                // Many protocols begin with a letter for the message's type.
                0 => 1,
                _ => 2 + usize::from(!rest.is_empty()),
            };
            if (shortest..=WORD_BYTES_MAX).contains(&word.len())
                && rest.iter().all(u8::is_ascii_digit)
                && !words.contains(&word)
            {
                words.push(word);
            }
        }
        words.truncate(WORDS_MAX);
        words.insert(0, verb.as_bytes());
        Self::rounded(String::from_utf8_lossy(&words.join(&b' ')).into_owned(), bytes)
    }

    pub(crate) fn rounded(text: String, bytes: u64) -> Self {
        Self { text, bytes: bytes.checked_ilog2().map_or(0, |log| 1 << log) }
    }

    pub(crate) fn verb(&self) -> &str {
        self.text.split(' ').next().unwrap_or_default()
    }

    /// The verb and the first word.
    pub(super) fn family(&self) -> &str {
        self.text.match_indices(' ').nth(1).map_or(&self.text, |(end, _)| &self.text[..end])
    }
}

pub(crate) const VERBS: [&str; 9] =
    ["send", "receive", "write", "truncate", "sync", "rename", "delete", "change", "assert"];
const WORDS_MAX: usize = 8;
const WORD_BYTES_MAX: usize = 24;
