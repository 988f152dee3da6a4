//! Metrics in the Prometheus text format (version 0.0.4).

use std::fmt::{Display, Write as _};

use crate::Term;

/// The content type of the format.
pub const CONTENT_TYPE: &str = "text/plain; version=0.0.4; charset=utf-8";

/// The labels of a sample with their values.
pub type Labels<'a> = Vec<(&'static str, &'a str)>;

#[derive(Clone, Copy)]
pub enum Kind {
    Counter,
    Gauge,
    Untyped,
}

/// A page of metrics under construction.
#[derive(Default)]
pub struct Page(String);

impl Page {
    /// Adds a metric family with its samples. A family without samples is omitted.
    pub fn family<'a, V: Display>(
        &mut self,
        name: &str,
        kind: Kind,
        help: &str,
        samples: impl IntoIterator<Item = (Labels<'a>, V)>,
    ) {
        let kind = match kind {
            Kind::Counter => "counter",
            Kind::Gauge => "gauge",
            Kind::Untyped => "untyped",
        };
        let mut head = format!("# HELP {name} {}\n# TYPE {name} {kind}\n", escaped(help, false));
        for (labels, value) in samples {
            self.0.push_str(&std::mem::take(&mut head));
            self.0.push_str(name);
            for (number, (label, text)) in labels.iter().enumerate() {
                let before = if number == 0 { '{' } else { ',' };
                let _ = write!(self.0, "{before}{label}=\"{}\"", escaped(text, true));
            }
            let _ = writeln!(self.0, "{} {value}", if labels.is_empty() { "" } else { "}" });
        }
    }

    /// Adds the leader and the number of elections of replicated logs.
    pub fn leaders<'a>(&mut self, logs: &[(Labels<'a>, Term, Option<&'a str>)]) {
        let leaders = logs
            .iter()
            .filter_map(|(labels, _, leader)| Some(([labels, &[("leader", (*leader)?)][..]].concat(), 1)));
        self.family(
            "ovid_log_leader",
            Kind::Gauge,
            "Names the leader of a replicated log, if it is known.",
            leaders,
        );
        let elections = logs.iter().map(|(labels, term, _)| (labels.clone(), term.elections()));
        let help = "The elections of a replicated log, including those that nobody has won.";
        self.family("ovid_log_elections_total", Kind::Counter, help, elections);
    }

    pub fn finish(self) -> String {
        self.0
    }
}

/// Escapes backslashes and newlines. In a label value, it also escapes double quotes.
fn escaped(text: &str, in_label: bool) -> String {
    let text = text.replace('\\', "\\\\").replace('\n', "\\n");
    if in_label { text.replace('"', "\\\"") } else { text }
}
