//! Writes and reads the JSON report. It lists every test of every seed, so only one seed is unpacked at a
//! time.

use std::fmt;
use std::fs::File;
use std::io::{self, BufRead as _, BufReader, Write};
use std::path::Path;

use anyhow::Context as _;
use ovid_suites::totals::Total;
use ovid_suites::{Catalog, Detail};
use serde::de::{SeqAccess, Visitor};
use serde::ser::SerializeMap as _;
use serde::{Deserializer, Serialize, Serializer};
use serde_json::{Value, json};

use super::{Outcome, Summary};

/// A list whose elements are made while it is written.
struct Lazy<'a, T>(&'a [T], fn(&T) -> Value);

struct Seeds;

pub(super) fn write(outcome: &Outcome, tests: &[Total<'_>], out: &mut dyn Write) -> io::Result<()> {
    let mut head = json!(outcome);
    (head["valid"], head["properties"]) = (json!(outcome.validity()), json!(outcome.totals()));
    head["gaps"] = json!(outcome.gaps());
    head["starts"] = json!(outcome.starts());
    (head["seeds"], head["tests"]) = (Value::Null, Value::Null);
    if let Some(text) = ovid_search::last_position() {
        head["last_position"] = json!(text);
    }
    let mut serializer = serde_json::Serializer::pretty(&mut *out);
    let mut map = serializer.serialize_map(None)?;
    for (key, value) in head.as_object().expect("an outcome is a struct") {
        match key.as_str() {
            "seeds" => map.serialize_entry(key, &Lazy(&outcome.summaries, seed))?,
            "tests" => map.serialize_entry(key, &Lazy(tests, |test| json!(test)))?,
            _ => map.serialize_entry(key, value)?,
        }
    }
    map.end()?;
    writeln!(out)
}

pub(super) fn read(path: &Path) -> anyhow::Result<Outcome> {
    let open = || {
        let mut reader = BufReader::new(File::open(path)?);
        if reader.fill_buf()?.starts_with(BYTE_ORDER_MARK) {
            reader.consume(BYTE_ORDER_MARK.len());
        }
        io::Result::Ok(reader)
    };
    let reader = open().with_context(|| format!("cannot read {}", path.display()))?;
    serde_json::from_reader(reader).with_context(|| {
        format!("{} is not the report of a finished `ovid test --json` of this version", path.display())
    })
}

pub(super) fn read_seeds<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<Summary>, D::Error> {
    deserializer.deserialize_seq(Seeds)
}

fn seed(summary: &Summary) -> Value {
    let mut seed = json!(summary);
    seed["tests"] = summary.tests.shared().iter().map(|test| json!(**test)).collect();
    seed
}

impl<T> Serialize for Lazy<'_, T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_seq(self.0.iter().map(self.1))
    }
}

impl<'de> Visitor<'de> for Seeds {
    type Value = Vec<Summary>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a list of seeds")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut seeds: A) -> Result<Self::Value, A::Error> {
        let (catalog, mut all) = (Catalog::default(), Vec::new());
        while let Some(mut summary) = seeds.next_element::<Summary>()? {
            summary.tests = catalog.pack(std::mem::take(&mut summary.evidence.tests), Detail::ALL);
            all.push(summary);
        }
        Ok(all)
    }
}

const BYTE_ORDER_MARK: &[u8] = "\u{feff}".as_bytes();
