//! The archive's full-text index: tokenisation, and the query that finds messages by their terms.
//!
//! Text is tokenised here rather than by `to_tsvector`, which depends on the database's locale, treats a
//! Chinese sentence as one word, and fails on long messages.

use std::collections::BTreeMap;
use std::time::Duration;

use ovid_agent::SqlValue::{Number, Numbers, Text};
use ovid_agent::{SqlStatement, SqlTransaction, SqlValue, Work};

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
    /// Builds the query for messages that contain `words`. `firsts` gives the first message to consider in
    /// each conversation. Returns `None` if the index cannot help, for example if the words are only
    /// punctuation.
    pub(in crate::service) fn request(
        settings: &ArchiveSettings,
        state: &State,
        words: &[String],
        firsts: impl Iterator<Item = Place>,
    ) -> Option<Work> {
        // Terms contain no quotes or backslashes, so they need no escaping.
        let terms = words.iter().flat_map(|word| terms(word)).take(QUERY_TERMS_MAX);
        let query = terms.map(|term| format!("'{term}':*")).reduce(|all, term| all + " & " + &term)?;
        let (ids, firsts) =
            firsts.map(|at| (at.conversation.0.cast_signed(), at.sequence.0.cast_signed())).unzip();
        let cluster = log_key(state.key()?.identity());
        let parameters = [cluster, Numbers(ids), Numbers(firsts), Text(query), Number(HITS_MAX.into())];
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

/// The searchable text of a message: its sender's name and its payload, in lower case.
pub(in crate::service) fn searched_text(message: &Stored) -> String {
    format!("{}\n{}", message.sender_name, String::from_utf8_lossy(&message.payload)).to_lowercase()
}

/// Splits a text into terms. A term is a run of letters and digits, truncated if long, or a single character
/// for which [`stands_alone`] holds. The database stores these terms, so changing the rule would invalidate
/// the existing index.
pub(super) fn terms(mut text: &str) -> impl Iterator<Item = &str> {
    std::iter::from_fn(move || {
        text = text.trim_start_matches(|letter: char| !letter.is_alphanumeric() && !stands_alone(letter));
        let first = text.chars().next()?;
        let end = text.find(|letter: char| !letter.is_alphanumeric() || stands_alone(letter));
        let term;
        (term, text) = text.split_at(end.unwrap_or(text.len()).max(first.len_utf8()));
        Some(term.char_indices().nth(TERM_LETTERS_MAX).map_or(term, |(end, _)| &term[..end]))
    })
}

/// Whether a character is a term by itself. This holds for emoji and for the letters of East and Southeast
/// Asian scripts, most of which do not separate words with spaces.
fn stands_alone(letter: char) -> bool {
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
