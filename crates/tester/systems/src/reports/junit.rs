//! Writes reports as `JUnit` XML.

use std::fmt::{self, Display, Formatter};

use ovid_agent::text::printable;
use ovid_checkers::history::Validity;
use ovid_maelstrom::results::html::escape;
use ovid_trace::redaction::Redaction;

pub(crate) struct Report {
    /// The `classname` of every case.
    pub(crate) class: String,
    pub(crate) suites: Vec<Suite>,
}

pub(crate) struct Suite {
    pub(crate) name: String,
    pub(crate) cases: Vec<Case>,
}

pub(crate) struct Case {
    pub(crate) name: String,
    pub(crate) status: Status,
    /// It is left out if the case has passed, and so are the details.
    pub(crate) message: String,
    pub(crate) details: String,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Status {
    Passed,
    Failure,
    Error,
    Skipped,
}

impl From<Validity> for Status {
    fn from(validity: Validity) -> Self {
        match validity {
            Validity::Valid => Self::Passed,
            Validity::Invalid => Self::Failure,
            Validity::Unknown => Self::Error,
        }
    }
}

impl Report {
    pub(crate) fn redacted(mut self, redaction: &Redaction) -> Self {
        let hide = |text: &mut String| *text = redaction.text(text).into_owned();
        hide(&mut self.class);
        for suite in &mut self.suites {
            hide(&mut suite.name);
            suite
                .cases
                .iter_mut()
                .flat_map(|it| [&mut it.name, &mut it.message, &mut it.details])
                .for_each(hide);
        }
        self
    }
}

impl Display for Report {
    fn fmt(&self, out: &mut Formatter<'_>) -> fmt::Result {
        writeln!(out, "<?xml version=\"1.0\" encoding=\"UTF-8\"?>\n<testsuites>")?;
        for Suite { name, cases } in &self.suites {
            let [failures, errors, skipped] = [Status::Failure, Status::Error, Status::Skipped]
                .map(|status| cases.iter().filter(|case| case.status == status).count());
            writeln!(
                out,
                "<testsuite name=\"{}\" tests=\"{}\" failures=\"{failures}\" errors=\"{errors}\" \
                 skipped=\"{skipped}\">",
                text(name),
                cases.len()
            )?;
            for case in cases {
                case.write(&self.class, out)?;
            }
            writeln!(out, "</testsuite>")?;
        }
        writeln!(out, "</testsuites>")
    }
}

impl Case {
    fn write(&self, class: &str, out: &mut Formatter<'_>) -> fmt::Result {
        write!(out, "<testcase classname=\"{}\" name=\"{}\">", text(class), text(&self.name))?;
        let tag = match self.status {
            Status::Passed => None,
            Status::Failure => Some("failure"),
            Status::Error => Some("error"),
            Status::Skipped => Some("skipped"),
        };
        if let Some(tag) = tag {
            write!(out, "<{tag} message=\"{}\">{}</{tag}>", text(&self.message), text(&self.details))?;
        }
        writeln!(out, "</testcase>")
    }
}

/// XML 1.0 has no way to write control characters, or these two.
fn text(text: &str) -> String {
    escape(&printable(text, "\n").replace(['\u{fffe}', '\u{ffff}'], "\u{fffd}"))
}
