//! Text helpers for IRC: case folding, masks, line splitting and timestamps.

use jiff::Timestamp;

/// Case-folds a name for comparison (`CASEMAPPING=ascii`).
pub fn fold(name: &str) -> String {
    name.to_ascii_lowercase()
}

/// Whether `text` matches a mask, ignoring case. `*` matches any sequence and `?` matches one character.
pub fn matches_mask(mask: &str, text: &str) -> bool {
    let (mask, text) = (mask.as_bytes(), text.as_bytes());
    // `star` is where to backtrack to if the text after the last `*` does not match.
    let (mut at_mask, mut at_text, mut star) = (0, 0, None);
    while at_text < text.len() {
        match mask.get(at_mask) {
            Some(b'*') => {
                star = Some((at_mask + 1, at_text));
                at_mask += 1;
            }
            Some(letter) if *letter == b'?' || letter.eq_ignore_ascii_case(&text[at_text]) => {
                (at_mask, at_text) = (at_mask + 1, at_text + 1);
            }
            _ => match star {
                Some((after, from)) => {
                    (at_mask, at_text) = (after, from + 1);
                    star = Some((after, from + 1));
                }
                None => return false,
            },
        }
    }
    mask[at_mask..].iter().all(|letter| *letter == b'*')
}

/// Truncates a text to at most `bytes_max` bytes, at a character boundary.
pub fn beginning(text: &str, bytes_max: usize) -> &str {
    let mut end = text.len().min(bytes_max);
    while !text.is_char_boundary(end) {
        end -= 1;
    }
    &text[..end]
}

/// Splits a text into pieces of at most `bytes_max` bytes. Every line break ends a piece, and a long line is
/// split at a space or a character boundary. Empty lines are dropped.
pub(crate) fn pieces(text: &str, bytes_max: usize) -> Vec<&str> {
    let mut pieces = Vec::new();
    for mut line in text.split(['\r', '\n', '\0']) {
        while line.len() > bytes_max {
            let most = beginning(line, bytes_max.max(4)).len();
            let end = match line[..most].rfind(' ') {
                Some(space) if space >= most / 2 => space + 1,
                _ => most,
            };
            pieces.push(&line[..end]);
            line = &line[end..];
        }
        if !line.is_empty() {
            pieces.push(line);
        }
    }
    pieces
}

/// Formats Unix milliseconds as in the `time` tag: `2026-12-21T21:56:01.123Z`.
pub fn time_of(unix_ms: u64) -> String {
    let time = i64::try_from(unix_ms).ok().and_then(|ms| Timestamp::from_millisecond(ms).ok());
    format!("{:.3}", time.unwrap_or(Timestamp::MAX))
}

/// The inverse of [`time_of`]. Times before 1970 become 0.
pub fn parse_time(text: &str) -> Option<u64> {
    let time: Timestamp = text.parse().ok()?;
    Some(u64::try_from(time.as_millisecond()).unwrap_or(0))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn a_mask_matches_without_regard_to_case() {
        for (mask, text) in
            [("*", ""), ("a*c", "ABBC"), ("a?c", "abc"), ("*!*@10.*", "ann!a@10.0.0.1"), ("**b", "aab")]
        {
            assert!(matches_mask(mask, text), "{mask} {text}");
        }
        for (mask, text) in [("", "a"), ("a*c", "ab"), ("a?c", "ac"), ("ab", "abc")] {
            assert!(!matches_mask(mask, text), "{mask} {text}");
        }
    }

    #[test]
    fn times_are_written_with_milliseconds() {
        assert_eq!(time_of(1_546_612_406_000), "2019-01-04T14:33:26.000Z");
        assert_eq!(parse_time("2019-01-04T14:33:26.123Z"), Some(1_546_612_406_123));
        assert_eq!((parse_time("soon"), parse_time("*")), (None, None));
    }

    proptest! {
        #[test]
        fn pieces_fit_the_limit_and_concatenate_to_the_text(text in "[a-z é😃\n]{0,200}", bytes_max in 4usize..40) {
            let pieces = pieces(&text, bytes_max);
            prop_assert!(pieces.iter().all(|piece| !piece.is_empty() && piece.len() <= bytes_max));
            prop_assert_eq!(pieces.concat(), text.replace('\n', ""));
        }
    }
}
