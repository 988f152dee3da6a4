//! The archive's full-text index: tokenisation, and the query that finds messages by their terms.
//!
//! Text is tokenised here rather than by `to_tsvector`, which depends on the database's locale, treats a
//! Chinese sentence as one word, and fails on long messages.

use std::collections::BTreeMap;
use std::time::Duration;

use ovid_agent::SqlValue::{Number, Numbers, Text};
use ovid_agent::sorted::SortedSet;
use ovid_agent::{SqlStatement, SqlTransaction, SqlValue, Work};
use unicode_normalization::{IsNormalized, UnicodeNormalization as _, is_nfc_quick};

use super::super::search::Cursor;
use super::super::{ConversationId, Place, Sequence, State, Stored};
use super::ArchiveSettings;
use super::sql::{log_key, place_and_time};

/// The result of an index lookup.
#[derive(Debug, Default)]
pub(in crate::service) struct Candidates {
    /// The last indexed message of each conversation.
    pub indexed: BTreeMap<ConversationId, Sequence>,
    /// The newest messages that contain all terms, with their times.
    pub hits: Vec<(Place, u64)>,
}

impl Candidates {
    /// Builds the query for messages that contain the words of `text`. `firsts` gives the first message to
    /// consider in each conversation, and `start` the newest one. Returns `None` if the index cannot help,
    /// for example if the words are only punctuation.
    pub(in crate::service) fn request(
        settings: &ArchiveSettings,
        state: &State,
        text: &str,
        firsts: impl Iterator<Item = Place>,
        start: Cursor,
    ) -> Option<Work> {
        let query = query(text)?;
        let (ids, firsts) =
            firsts.map(|at| (at.conversation.0.cast_signed(), at.sequence.0.cast_signed())).unzip();
        let cluster = log_key(state.key()?.identity());
        let [time, id, number] = [start.time_ms, start.place.conversation.0, start.place.sequence.0]
            .map(|number| Number(number.try_into().unwrap_or(i64::MAX)));
        let hits_max = Number(HITS_MAX.into());
        let parameters = [cluster, Numbers(ids), Numbers(firsts), Text(query), hits_max, time, id, number];
        let (database, statements) = (settings.database.clone(), vec![SqlStatement::new(SEARCH, parameters)]);
        Some(Work::Sql(Box::new(SqlTransaction {
            database,
            statements,
            read_only: true,
            time_max: INDEX_TIMEOUT,
        })))
    }

    pub(in crate::service) fn read(rows: &[Vec<SqlValue>]) -> Option<Self> {
        let mut candidates = Self::default();
        for row in rows {
            let (Text(kind), columns) = row.split_first()? else { return None };
            let (place, time_ms) = place_and_time(columns)?;
            if kind == "hit" {
                candidates.hits.push((place, time_ms));
            } else {
                candidates.indexed.insert(place.conversation, place.sequence);
            }
        }
        Some(candidates)
    }

    /// Whether the result reached the limit, so that the index may have further, older hits.
    pub(in crate::service) fn has_more(&self) -> bool {
        self.hits.len() >= HITS_MAX.into()
    }
}

/// The searchable text of a message: its sender's name and its payload.
pub(in crate::service) fn searched_text(message: &Stored) -> String {
    format!("{}\n{}", message.sender_name, String::from_utf8_lossy(&message.payload))
}

/// Normalises a text for comparison by lowercasing it and converting it to NFC. The Turkish `İ` and `ı`
/// become `i`, and the Greek `ς` becomes `σ`, because the lowercase forms of `I` and `Σ` depend on language
/// or position.
pub(in crate::service) fn fold(text: &str) -> String {
    let lower = text.to_lowercase();
    if lower.is_ascii() {
        return lower;
    }
    let lower = lower.replace("i\u{307}", "i").replace('ı', "i").replace('ς', "σ");
    if is_nfc_quick(lower.chars()) == IsNormalized::Yes { lower } else { lower.nfc().collect() }
}

/// The terms that the index stores for a text, separated by spaces. They come from both the folded text and
/// the merely lowercased text, because earlier versions and operators' SQL queries search for lowercased
/// terms.
pub(super) fn indexed_terms(text: &str) -> String {
    let (folded, lower) = (fold(text), text.to_lowercase());
    if folded == lower {
        return terms(&lower).collect::<Vec<_>>().join(" ");
    }
    let (mut seen, mut all) = (SortedSet::new(), String::new());
    for term in terms(&folded).chain(terms(&lower)) {
        if all.len() < INDEXED_BYTES_MAX && seen.insert(term) {
            all.extend([if all.is_empty() { "" } else { " " }, term]);
        }
    }
    all
}

/// The `tsquery` for the words of `text`. Earlier versions lowercased messages for the index without folding
/// them. To find those messages, the query also matches the lowercased words as typed, in NFC and in NFD.
fn query(text: &str) -> Option<String> {
    // Terms contain no quotes or backslashes, so they need no escaping.
    let all_terms = |text: &String| {
        let terms = terms(text).take(QUERY_TERMS_MAX).map(|term| format!("'{term}':*"));
        terms.reduce(|all, term| all + " & " + &term)
    };
    let lower = text.to_lowercase();
    let mut spellings = SortedSet::from([all_terms(&fold(text))?]);
    spellings.extend([lower.nfc().collect(), lower.nfd().collect(), lower].iter().filter_map(all_terms));
    Some(Vec::from_iter(spellings).join(" | "))
}

/// Splits a text into terms. A term is a run of letters and digits, truncated if long, or a single character
/// for which [`is_single_char_term`] holds. The database stores these terms, so changing the rule would
/// invalidate the existing index.
fn terms(mut text: &str) -> impl Iterator<Item = &str> {
    std::iter::from_fn(move || {
        text =
            text.trim_start_matches(|letter: char| !letter.is_alphanumeric() && !is_single_char_term(letter));
        let first = text.chars().next()?;
        let end = text.find(|letter: char| !letter.is_alphanumeric() || is_single_char_term(letter));
        let term;
        (term, text) = text.split_at(end.unwrap_or(text.len()).max(first.len_utf8()));
        Some(term.char_indices().nth(TERM_LETTERS_MAX).map_or(term, |(end, _)| &term[..end]))
    })
}

/// Whether a character is a term by itself. This holds for emoji and for the letters of East and Southeast
/// Asian scripts, most of which do not separate words with spaces.
fn is_single_char_term(letter: char) -> bool {
    match letter {
        '\u{2600}'..='\u{27bf}' | '\u{1f000}'.. => true,
        '\u{e00}'..='\u{109f}' | '\u{1780}'..='\u{17ff}' | '\u{2e80}'..='\u{d7ff}' => {
            letter.is_alphanumeric()
        }
        _ => false,
    }
}

/// After this timeout a search continues without the index.
pub(in crate::service) const INDEX_TIMEOUT: Duration = Duration::from_secs(2);
const HITS_MAX: u16 = 1000;
const TERM_LETTERS_MAX: usize = 40;
/// A `tsvector` holds at most 1 MiB of terms.
const INDEXED_BYTES_MAX: usize = 1_000_000;
const QUERY_TERMS_MAX: usize = 32;

/// The search query. It is a single statement, so that the hits and each conversation's last indexed message
/// come from the same database snapshot.
const SEARCH: &str = "
    WITH own AS (SELECT id FROM ovid_chat.logs WHERE cluster = $1 AND retired_at IS NULL)
    SELECT 'end', c.id, (
        SELECT coalesce(max(number), 0) FROM ovid_chat.messages WHERE log = (TABLE own) AND conversation = c.id
    ), 0::bigint FROM unnest($2::bigint[]) c (id)
    UNION ALL
    SELECT 'hit', conversation, number, (extract(epoch FROM time) * 1000)::bigint FROM (
        SELECT conversation, number, time
        FROM ovid_chat.messages JOIN unnest($2::bigint[], $3::bigint[]) c (id, first) ON conversation = c.id
        WHERE log = (TABLE own) AND conversation = ANY($2) AND number >= c.first
            AND words @@ $4::text::tsquery
            AND ((extract(epoch FROM time) * 1000)::bigint, conversation, number)
                <= ($6::bigint, $7::bigint, $8::bigint)
        ORDER BY time DESC, conversation DESC, number DESC LIMIT $5) hits";

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn terms_are_words_or_characters_of_scripts_without_spaces() {
        let found: Vec<_> = terms("grüße, it's a.b/c2 喝茶。ok🍵\0").collect();
        assert_eq!(found, ["grüße", "it", "s", "a", "b", "c2", "喝", "茶", "ok", "🍵"]);
    }

    #[test]
    fn the_index_has_the_folded_and_the_plain_terms_and_a_query_asks_for_either() {
        assert_eq!(indexed_terms("İstanbul Cafe\u{301} tea"), "istanbul café tea i stanbul cafe");
        assert_eq!(query("Café İzmir").unwrap().matches(" | ").count(), 2);
        assert_eq!(query("Café").unwrap(), "'cafe':* | 'café':*");
        assert_eq!(query("green Tea").unwrap(), "'green':* & 'tea':*");
    }

    proptest! {
        #[test]
        fn a_prefix_matches_and_cannot_inject_query_syntax(begin in "(?s).{0,30}[a-zé]{0,50}", rest in ".*") {
            let text = format!("x {begin}{rest}");
            for term in terms(&begin) {
                prop_assert!(!term.is_empty() && !term.contains(['\'', '\\', ' ', '\0']));
                prop_assert!(terms(&text).any(|indexed| indexed.starts_with(term)));
            }
        }
    }
}
