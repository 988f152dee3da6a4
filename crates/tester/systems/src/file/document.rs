//! Typed access to a TOML document, with mistakes that know their line.

use std::io::Read as _;
use std::ops::RangeInclusive;
use std::path::Path;

use anyhow::{Context as _, anyhow, ensure};
use ovid_agent::text::printable;
use ovid_shell::unknown;
use toml::Spanned;
use toml::de::{DeTable, DeValue};

#[derive(Debug)]
pub(crate) struct Mistake {
    pub(crate) line: usize,
    pub(crate) what: String,
}

/// A value with its key.
#[derive(Clone, Copy)]
pub(crate) struct Item<'a> {
    pub(crate) key: &'a str,
    source: &'a str,
    value: &'a Spanned<DeValue<'a>>,
}

/// A table whose keys have been checked.
pub(crate) struct Table<'a> {
    pub(crate) whole: Item<'a>,
    items: Vec<Item<'a>>,
}

impl Mistake {
    pub(crate) fn in_file(&self, path: &Path) -> anyhow::Error {
        anyhow!("{}:{}: {}", path.display(), self.line, printable(&self.what, "\n"))
    }
}

/// `advice` follows the name of a file that cannot be read.
pub(crate) fn read(path: &Path, advice: &str) -> anyhow::Result<String> {
    let (name, mut source) = (path.display(), String::new());
    let file = std::fs::File::open(path);
    file.and_then(|file| file.take(BYTES_MAX + 1).read_to_string(&mut source))
        .with_context(|| format!("cannot read {name}{advice}"))?;
    ensure!(source.len() as u64 <= BYTES_MAX, "{name} is larger than 1 MiB");
    // Editors on Windows write these, and a shell would take the carriage returns for part of a word.
    Ok(source.trim_start_matches('\u{feff}').replace("\r\n", "\n"))
}

/// A system file without what copying it from a page may have added. Its lines keep their numbers, and a
/// no-break space that is meant can be written as an escape.
pub(crate) fn plain(source: &str) -> String {
    let text = source.replace("\r\n", "\n").replace('\r', "\n").replace(['\u{a0}', '\u{202f}'], " ");
    let fenced = text.strip_prefix("```").and_then(|rest| rest.trim_end().strip_suffix("```"));
    fenced.and_then(|inside| Some(inside[inside.find('\n')?..].to_owned())).unwrap_or(text)
}

pub(crate) fn parse(source: &str) -> Result<Spanned<DeValue<'_>>, Mistake> {
    match DeTable::parse(source) {
        Ok(table) => Ok(Spanned::new(0..0, DeValue::Table(table.into_inner()))),
        Err(error) => Err(Mistake {
            line: line_at(source, error.span().map_or(source.len(), |span| span.start)),
            what: format!("invalid TOML: {}", error.message().replace('\n', "; ")),
        }),
    }
}

impl<'a> Item<'a> {
    pub(crate) fn root(source: &'a str, value: &'a Spanned<DeValue<'a>>) -> Self {
        Self { key: "the file", source, value }
    }

    pub(crate) fn line(self) -> usize {
        line_at(self.source, self.value.span().start)
    }

    pub(crate) fn mistake(self, what: impl Into<String>) -> Mistake {
        Mistake { line: self.line(), what: what.into() }
    }

    /// A mistake in the line where `part` occurs in a value of several lines.
    pub(crate) fn mistake_at(self, part: &str, what: String) -> Mistake {
        let span = self.value.span();
        let offset = self.source.get(span.clone()).and_then(|text| text.find(part)).unwrap_or(0);
        Mistake { line: line_at(self.source, span.start + offset), what }
    }

    /// A mistake in what the value names.
    pub(crate) fn failure(self, error: &anyhow::Error) -> Mistake {
        self.mistake(format!("{error:#}"))
    }

    fn expected(self, what: &str) -> Mistake {
        self.mistake(format!("`{}` must be {what}", self.key))
    }

    pub(crate) fn text(self) -> Result<&'a str, Mistake> {
        let text = self.value.get_ref().as_str().ok_or_else(|| self.expected("a string in quotes"))?;
        if text.contains('\0') { Err(self.expected("text without zero bytes")) } else { Ok(text) }
    }

    /// A string or a number, as on a command line.
    pub(crate) fn word(self) -> Result<String, Mistake> {
        match self.value.get_ref() {
            DeValue::Integer(_) => self.integer(0..=u64::MAX).map(|number| number.to_string()),
            DeValue::Float(float) => Ok(float.as_str().to_owned()),
            _ => self.text().map(str::to_owned).map_err(|_| self.expected("a number or a string")),
        }
    }

    pub(crate) fn integer(self, range: RangeInclusive<u64>) -> Result<u64, Mistake> {
        let integer = self.value.get_ref().as_integer();
        let number = integer.and_then(|it| u64::from_str_radix(it.as_str(), it.radix()).ok());
        let end = if *range.end() == u64::MAX { "on".to_owned() } else { format!("to {}", range.end()) };
        let expected = || self.expected(&format!("a whole number from {} {end}", range.start()));
        number.filter(|number| range.contains(number)).ok_or_else(expected)
    }

    pub(crate) fn number(self, range: RangeInclusive<f64>) -> Result<f64, Mistake> {
        let number = self.word().ok().and_then(|word| word.parse().ok()).filter(|it| range.contains(it));
        number.ok_or_else(|| self.expected(&format!("a number from {} to {}", range.start(), range.end())))
    }

    pub(crate) fn boolean(self) -> Result<bool, Mistake> {
        self.value.get_ref().as_bool().ok_or_else(|| self.expected("true or false"))
    }

    /// The value as it is written in the file.
    pub(crate) fn spelling(self) -> &'a str {
        self.source.get(self.value.span()).unwrap_or_default()
    }

    pub(crate) fn is_list(self) -> bool {
        self.value.get_ref().is_array()
    }

    /// The elements of an array, or else this value alone.
    pub(crate) fn list(self) -> Vec<Self> {
        match self.value.get_ref().as_array() {
            Some(array) => array.iter().map(|value| Self { value, ..self }).collect(),
            None => vec![self],
        }
    }

    /// The entries of a table, in the order of the file.
    pub(crate) fn entries(self) -> Result<Vec<Self>, Mistake> {
        let table = self.value.get_ref().as_table().ok_or_else(|| self.expected("a table"))?;
        let mut items: Vec<_> =
            table.iter().map(|(key, value)| Self { key: key.get_ref(), value, ..self }).collect();
        items.sort_by_key(|item| item.value.span().start);
        Ok(items)
    }

    /// `hint` explains a key that is not among the `known` ones, if it can.
    pub(crate) fn table(
        self,
        known: &[&str],
        hint: impl Fn(&str) -> Option<&str>,
    ) -> Result<Table<'a>, Mistake> {
        let items = self.entries()?;
        let Some(item) = items.iter().find(|item| !known.contains(&item.key)) else {
            return Ok(Table { whole: self, items });
        };
        Err(item.mistake(match hint(item.key) {
            Some(hint) => format!("`{}` {hint}", item.key),
            None => unknown("key", item.key, known),
        }))
    }
}

impl<'a> Table<'a> {
    /// Stands for a table that the file leaves out. Its mistakes have the line of `whole`.
    pub(crate) fn empty(whole: Item<'a>) -> Self {
        Self { whole, items: Vec::new() }
    }

    pub(crate) fn get(&self, key: &str) -> Option<Item<'a>> {
        self.items.iter().find(|item| item.key == key).copied()
    }

    pub(crate) fn require(&self, key: &str, example: &str) -> Result<Item<'a>, Mistake> {
        self.get(key)
            .ok_or_else(|| self.whole.mistake(format!("`{key}` is missing; for example, add: {example}")))
    }

    /// The entries of the table under `key`, if there is one.
    pub(crate) fn entries(&self, key: &str) -> Result<Vec<Item<'a>>, Mistake> {
        self.get(key).map_or(Ok(Vec::new()), Item::entries)
    }
}

fn line_at(source: &str, offset: usize) -> usize {
    1 + memchr::memchr_iter(b'\n', &source.as_bytes()[..offset.min(source.len())]).count()
}

const BYTES_MAX: u64 = 1 << 20;
