//! Reads `JUnit` XML. The format has no standard, so only `testcase` and the elements of a result matter.

use std::path::{Path, PathBuf};
use std::sync::LazyLock;

use anyhow::{Context as _, ensure};
use quick_xml::events::{BytesStart, Event};
use quick_xml::{Reader, XmlVersion, escape};
use regex_lite::Regex;

use crate::reading::{Outcome, Reading, TestResult};

pub(crate) fn read(xml: &str) -> anyhow::Result<Reading> {
    let mut reader = Reader::from_str(xml);
    reader.config_mut().expand_empty_elements = true;
    let mut reading = Reading::default();
    let mut case: Option<TestResult> = None;
    let mut depth = 0_usize;
    let (mut is_in_result, mut is_in_output, mut output) = (false, false, String::new());
    let mut declares_failure = false;
    loop {
        let mut text = String::new();
        match reader.read_event()? {
            Event::Start(element) => {
                depth += 1;
                let outcome = outcome_of(&element);
                is_in_result = outcome.is_some();
                is_in_output = matches!(element.local_name().as_ref(), "system-out" | "system-err");
                if is_in_output && !output.is_empty() {
                    text.push('\n');
                }
                if element.local_name().as_ref() == "testcase" {
                    ensure!(case.replace(begin(&element)?).is_none(), "a testcase is inside another");
                } else if let Some((case, outcome)) = case.as_mut().zip(outcome) {
                    if case.outcome != Outcome::Failed {
                        case.outcome = outcome;
                    }
                    text = format!("\n{}\n", attribute(&element, "message")?.unwrap_or_default());
                } else {
                    declares_failure |= outcome == Some(Outcome::Failed);
                    for key in ["failures", "errors"] {
                        declares_failure |= attribute(&element, key)?.is_some_and(|count| count != "0");
                    }
                }
            }
            Event::End(element) => {
                depth -= 1;
                (is_in_result, is_in_output) = (false, false);
                reading.has_ended = depth == 0;
                if let Some(case) = case.take_if(|_| element.local_name().as_ref() == "testcase") {
                    reading.add(&case.name, case.outcome, &message_of(&case, &std::mem::take(&mut output)));
                }
            }
            Event::Text(part) => text = part.into_inner().into_owned(),
            Event::CData(part) => text = part.into_inner().into_owned(),
            Event::GeneralRef(name) => {
                text = escape::unescape(&format!("&{};", name.into_inner()))?.into_owned();
            }
            Event::Eof => break,
            _ => {}
        }
        if let Some(case) = case.as_mut().filter(|_| is_in_result) {
            case.message += &text;
        } else if is_in_output && case.is_some() {
            output += &text;
        }
    }
    ensure!(reading.has_ended && depth == 0, "the document is incomplete");
    if declares_failure && !reading.has_failure() {
        reading.error = Some("The XML reports a failure outside its tests.".to_owned());
    }
    Ok(reading)
}

/// The file `results`, or the XML files in that folder. All paths are relative to `base`.
pub(crate) fn existing(base: &Path, results: &Path) -> Vec<PathBuf> {
    let entries = base.join(results).read_dir().into_iter().flatten().flatten();
    let inside = entries.map(|entry| results.join(entry.file_name())).filter(|path| is_xml(path));
    let mut paths: Vec<_> = inside.chain([results.to_owned()]).filter(|it| base.join(it).is_file()).collect();
    paths.sort();
    paths
}

pub(crate) fn is_xml(path: &Path) -> bool {
    path.extension().is_some_and(|it| it == "xml")
}

fn begin(element: &BytesStart<'_>) -> anyhow::Result<TestResult> {
    let mut name = without_identities(&attribute(element, "name")?.context("a testcase has no name")?);
    if let Some(class) = attribute(element, "classname")?.filter(|class| *class != name) {
        name = format!("{class}.{name}");
    }
    let outcome = match attribute(element, "status")?.as_deref() {
        Some("notrun" | "disabled" | "skipped") => Outcome::Skipped,
        Some("fail" | "failed") => Outcome::Failed,
        _ => Outcome::Passed,
    };
    Ok(TestResult::new(name, outcome, String::new()))
}

/// Java prints a parameter without a `toString` of its own as `Class@1b6d3586`, which differs between seeds.
fn without_identities(name: &str) -> String {
    static IDENTITY: LazyLock<Regex> =
        LazyLock::new(|| Regex::new(r"([A-Z][\w$]*;?)@[0-9a-f]{5,8}([\]),]|$)").expect("it is valid"));
    IDENTITY.replace_all(name, "$1$2").into_owned()
}

/// Reports quote the end of a message, so a long stack loses its outer frames. A failure without details, as
/// in ctest, is explained by the test's `output`.
fn message_of(case: &TestResult, output: &str) -> String {
    if case.outcome == Outcome::Failed && !case.message.trim().contains('\n') {
        return format!("{output}{}", case.message);
    }
    let mut frames = 0;
    let is_kept = |line: &&str| {
        frames = if line.trim_start().starts_with("at ") { frames + 1 } else { 0 };
        frames <= FRAMES_MAX
    };
    case.message.lines().filter(is_kept).collect::<Vec<_>>().join("\n")
}

/// A test that has passed only when it was repeated has failed.
fn outcome_of(element: &BytesStart<'_>) -> Option<Outcome> {
    match element.local_name().as_ref() {
        "failure" | "error" | "flakyFailure" | "flakyError" => Some(Outcome::Failed),
        "skipped" => Some(Outcome::Skipped),
        _ => None,
    }
}

/// `None` if it is missing or empty.
fn attribute(element: &BytesStart<'_>, key: &str) -> anyhow::Result<Option<String>> {
    let Some(attribute) = element.try_get_attribute(key)? else { return Ok(None) };
    let value = attribute.normalized_value(XmlVersion::Implicit1_0)?;
    Ok((!value.is_empty()).then(|| value.into_owned()))
}

const FRAMES_MAX: usize = 10;
