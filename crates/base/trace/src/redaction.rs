//! The one redaction of whatever a test prints or writes for people (docs/build/traces.md).
//!
//! It hides the [`secrets`] that it has been told, and the credentials that have one of the usual [`forms`].
//! A [`sieve`] finds the few places at which either can be, so other text costs two table lookups a byte.
//! A [`Writer`] redacts a stream.
//!
//! **Invariants.**
//! - Only results are redacted. Runs, checkers and the readers of a suite's results see the true bytes.
//! - Different [names](Redaction::name) stay different, and can be [restored](Redaction::restore).
//! - Redacting twice gives the same text as redacting once.

mod forms;
mod secrets;
mod sieve;
#[cfg(test)]
mod tests;
mod writer;

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::fmt;
use std::ops::{Bound, Range};
use std::sync::Arc;

pub(crate) use self::forms::Source;
use self::secrets::Secrets;
pub use self::writer::{Format, Writer};
use crate::{Event, What};

/// Hides credentials. The default hides nothing.
#[derive(Clone, Default)]
pub struct Redaction {
    secrets: Option<Arc<Secrets>>,
    /// Texts that have a replacement of their own wherever they occur.
    exceptions: BTreeMap<Vec<u8>, String>,
    /// A bit for the first byte of each, which spares most lookups.
    initials: u128,
}

/// A placeholder names a secret that is not known here.
#[derive(Debug, thiserror::Error)]
#[error("{PLACEHOLDER}{0}@ stands for a secret from the variable {variable}; set it as in the original run",
    variable = .0.split('.').next().unwrap_or_default())]
pub struct UnknownSecret(String);

impl Redaction {
    /// Learns the secrets among the variables of this process, among further `variables`, and in `texts`
    /// such as commands and configuration files.
    pub fn new<'a>(
        variables: impl IntoIterator<Item = (&'a str, &'a str)>,
        texts: impl IntoIterator<Item = &'a str>,
    ) -> Self {
        let own = std::env::vars_os();
        let mut own: Vec<_> =
            own.filter_map(|it| Some((it.0.into_string().ok()?, it.1.into_string().ok()?))).collect();
        own.sort();
        let mut all: Vec<_> = own.iter().map(|(name, value)| (name.as_str(), value.as_str())).collect();
        for variable in variables {
            all.push(variable);
        }
        Self::with(Secrets::new(&all, texts))
    }

    fn with(secrets: Secrets) -> Self {
        Self { secrets: Some(Arc::new(secrets)), ..Self::default() }
    }

    /// Replaces each credential in a report or in a program's output by [`HIDDEN`].
    pub fn text<'a>(&self, text: &'a str) -> Cow<'a, str> {
        self.text_from(text, Source::Output)
    }

    /// Like [`Self::text`], for output in any encoding.
    pub fn bytes<'a>(&self, bytes: &'a [u8]) -> Cow<'a, [u8]> {
        self.bytes_from(bytes, Source::Output)
    }

    /// Overwrites each credential in a message, or in its beginning, by asterisks.
    pub fn masked<'a>(&self, payload: &'a [u8]) -> Cow<'a, [u8]> {
        let mut masked = Cow::Borrowed(payload);
        let last = self.secrets.as_ref().and_then(|it| it.beginning_at_end(payload));
        for span in self.spans(payload, Source::Message).into_iter().chain(last) {
            masked.to_mut()[span].fill(b'*');
        }
        masked
    }

    /// The places of the known secrets in data that is no text, such as a server's files.
    pub fn known_in(&self, data: &[u8]) -> Vec<Range<usize>> {
        self.secrets.iter().flat_map(|it| it.find(data)).collect()
    }

    /// Whether [`Self::known_in`] can find anything.
    pub fn knows_secrets(&self) -> bool {
        self.secrets.as_ref().is_some_and(|it| !it.is_empty())
    }

    /// Redacts the texts of an event.
    pub fn event(&self, event: &mut Event) {
        match &mut event.what {
            What::Send { kind, text, .. } | What::Receive { kind, text, .. } => {
                self.in_place(kind, Source::Message);
                self.in_place(text, Source::Message);
            }
            What::Command { text } | What::Answer { text } => self.in_place(text, Source::Output),
            What::Note { text } => {
                // Some forms count only at the beginning of a line.
                let start =
                    text.find(": ").filter(|&end| TOPICS.contains(&&text[..end])).map_or(0, |it| it + 2);
                if let Cow::Owned(rest) = self.text(&text[start..]) {
                    text.replace_range(start.., &rest);
                }
            }
            _ => {}
        }
    }

    /// The name of a test, with a placeholder such as `@hidden:DB_PASSWORD@` for each known secret that is
    /// no plain word. The rest of a name comes from the source code.
    pub fn name<'a>(&self, name: &'a str) -> Cow<'a, str> {
        // A command without a known runner is its own test.
        if let Some(shown) = self.exceptions.get(name.as_bytes()) {
            return shown.clone().into();
        }
        self.secrets.as_ref().map_or(name.into(), |it| it.with_placeholders(name, secrets::Use::Name))
    }

    /// A word of a command, with a placeholder for each secret from a variable.
    pub fn word<'a>(&self, word: &'a str) -> Cow<'a, str> {
        self.secrets.as_ref().map_or(word.into(), |it| it.with_placeholders(word, secrets::Use::Command))
    }

    /// Reverses [`Self::name`] and [`Self::word`].
    pub fn restore(&self, text: &str) -> Result<String, UnknownSecret> {
        let (mut restored, mut rest) = (String::new(), text);
        while let Some((before, after)) = rest.split_once(PLACEHOLDER)
            && let Some((name, after)) = after.split_once('@')
        {
            let value = self.secrets.as_ref().and_then(|it| it.value_of(name));
            restored.extend([before, value.ok_or_else(|| UnknownSecret(name.to_owned()))?]);
            rest = after;
        }
        Ok(restored + rest)
    }

    /// From now on, `text` becomes `shown` wherever it occurs.
    pub fn except(&mut self, text: &str, shown: &str) {
        if text != shown || self.text(text) != text {
            self.initials |= text.bytes().next().map_or(0, |byte| 1 << (byte & 127));
            self.exceptions.insert(text.into(), shown.to_owned());
        }
    }

    /// From now on, the name of this test becomes its [`Self::name`] wherever it occurs.
    pub fn except_name(&mut self, name: &str) {
        let shown = self.name(name).into_owned();
        self.except(name, &shown);
    }

    pub(crate) fn in_place(&self, text: &mut String, source: Source) {
        if let Cow::Owned(redacted) = self.text_from(text, source) {
            *text = redacted;
        }
    }

    fn text_from<'a>(&self, text: &'a str, source: Source) -> Cow<'a, str> {
        match self.bytes_from(text.as_bytes(), source) {
            Cow::Borrowed(_) => text.into(),
            Cow::Owned(bytes) => String::from_utf8_lossy(&bytes).into_owned().into(),
        }
    }

    fn bytes_from<'a>(&self, data: &'a [u8], source: Source) -> Cow<'a, [u8]> {
        let spans = self.spans(data, source);
        if spans.is_empty() && self.exceptions.is_empty() {
            return data.into();
        }
        let mut edits = self.exceptions_in(data);
        let count = edits.len();
        for span in spans {
            let place = edits[..count].partition_point(|(it, _)| it.end < span.end);
            if edits[..count].get(place).is_none_or(|(it, _)| it.start > span.start) {
                edits.push((span, HIDDEN));
            }
        }
        edits.sort_by_key(|(span, _)| span.start);
        let (mut shown, mut end) = (Vec::with_capacity(data.len()), 0);
        for (span, replacement) in edits {
            shown.extend_from_slice(&data[end.min(span.start)..span.start]);
            if span.end > end && (span.start >= end || replacement == HIDDEN) {
                shown.extend_from_slice(replacement.as_bytes());
            }
            end = end.max(span.end);
        }
        shown.extend_from_slice(&data[end..]);
        shown.into()
    }

    /// The credentials in order. They do not overlap.
    fn spans(&self, data: &[u8], source: Source) -> Vec<Range<usize>> {
        let Some(secrets) = &self.secrets else { return Vec::new() };
        let mut spans = forms::find(data, source);
        spans.extend(secrets.find(data));
        spans.sort_by_key(|span| span.start);
        spans.dedup_by(|next, kept| {
            let touches = next.start <= kept.end;
            kept.end = if touches { kept.end.max(next.end) } else { kept.end };
            touches
        });
        spans
    }

    /// In order, and of those that begin at one place, the longest.
    fn exceptions_in(&self, data: &[u8]) -> Vec<(Range<usize>, &str)> {
        let (mut found, mut at) = (Vec::new(), 0);
        while at < data.len() && !self.exceptions.is_empty() {
            let is_initial = (self.initials >> (data[at] & 127)) & 1 == 1;
            let may_begin = is_initial && (at == 0 || !data[at - 1].is_ascii_alphanumeric());
            match may_begin.then(|| self.exception_at(&data[at..])).flatten() {
                Some((length, shown)) => {
                    found.push((at..at + length, shown));
                    at += length;
                }
                None => at += 1,
            }
        }
        found
    }

    fn exception_at(&self, mut data: &[u8]) -> Option<(usize, &str)> {
        while !data.is_empty() {
            let before = (Bound::Unbounded, Bound::Included(data));
            let (text, shown) = self.exceptions.range::<[u8], _>(before).next_back()?;
            if data.starts_with(text) {
                return Some((text.len(), shown));
            }
            data = &data[..text.iter().zip(data).take_while(|(one, other)| one == other).count()];
        }
        None
    }
}

impl fmt::Debug for Redaction {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Redaction").finish_non_exhaustive()
    }
}

/// Hides only the credentials that have a usual form. The decoders need that before they shorten a text.
pub(crate) fn hide_forms(text: &str, source: Source) -> String {
    let (mut shown, mut end) = (Vec::with_capacity(text.len()), 0);
    for span in forms::find(text.as_bytes(), source) {
        shown.extend(&text.as_bytes()[end..span.start]);
        shown.extend(HIDDEN.as_bytes());
        end = span.end;
    }
    shown.extend(&text.as_bytes()[end..]);
    String::from_utf8_lossy(&shown).into_owned()
}

/// What a credential becomes.
pub const HIDDEN: &str = "(hidden)";
/// The beginning of a placeholder, which a name and `@` follow. No shell needs quotes for it.
const PLACEHOLDER: &str = "@hidden:";
/// The notes that begin with a program's own text.
const TOPICS: [&str; 2] = ["stderr", "state"];
