//! Renders `timeline.html`, which shows each client operation as a bar from its request to its reply. The
//! trace page draws messages; this page shows which operations overlap, which is what a checker reasons
//! about.

use ovid_agent::sorted::SortedMap;
use ovid_agent::time::Time;
use ovid_checkers::history::{JepsenOperation, Outcome, shorten};
use ovid_checkers::jepsen::write::{self, Event};
use ovid_checkers::workloads::seconds;
use ovid_search::{Report, verdict_word};

use super::html::{self, escape};

pub(super) fn page(report: &Report, operations: &[JepsenOperation], faults: &[(Time, Time)]) -> String {
    let finding = report.findings.first();
    let evidence = finding.map_or(&[][..], |finding| &finding.operations);
    // A long history is cut to the operations around the first finding.
    let end = (evidence.first().unwrap_or(&0) + OPERATIONS_MAX / 2).max(OPERATIONS_MAX).min(operations.len());
    let first = end.saturating_sub(OPERATIONS_MAX);
    let mut parts = Vec::new();
    if let Some(finding) = finding {
        let shown = evidence.iter().filter(|index| (first..end).contains(index));
        let links: Vec<String> =
            shown.map(|index| format!("<a href=\"#op{index}\">op {index}</a>")).collect();
        parts.push(format!("<p class=\"finding\">{}</p><p>{}</p>", escape(&finding.what), links.join(", ")));
    }
    parts.push(
        "<p class=\"soft\">Time runs down, one row per event. Operations <span class=\"op ok\">succeeded</span>, \
         <span class=\"op fail\">failed</span> or <span class=\"op info\">have an unknown outcome</span>.</p>"
            .to_owned(),
    );
    if end - first < operations.len() {
        let (last, all) = (end - 1, operations.len());
        parts.push(format!(
            "<p class=\"soft\">These are operations {first} to {last} of {all}. history.txt lists them all.</p>"
        ));
    }
    parts.push(grid(&operations[first..end], first, evidence, faults));
    html::page(&format!("{}: {}", verdict_word(report.validity), report.title), &parts.join("\n"))
}

/// Draws `operations`, the first of which has the index `first` in the history.
fn grid(operations: &[JepsenOperation], first: usize, evidence: &[usize], faults: &[(Time, Time)]) -> String {
    let (lanes, widths) = lanes(operations);
    let (mut cells, mut columns, mut next_column) = (Vec::new(), SortedMap::new(), 2);
    for (node, width) in widths {
        cells.push(format!("<b style=\"grid-area: 1 / {next_column} / 2 / span {width}\">n{node}</b>"));
        columns.insert(node, next_column);
        next_column += width;
    }
    let events = write::events(operations, faults);
    let is_fault = |(_, event): &(u64, Event)| matches!(event, Event::FaultsStart | Event::FaultsStop);
    // Keep only the last fault event before the operations and the first one after them, plus all in between.
    let before = events.iter().take_while(|event| is_fault(event)).count().saturating_sub(1);
    let after = events[before..].iter().rev().take_while(|event| is_fault(event)).count().saturating_sub(1);
    let events = &events[before..events.len() - after];
    let mut rows = vec![(0, events.len() + 2); operations.len()];
    for ((at_ns, event), row) in events.iter().zip(2..) {
        let at = seconds(*at_ns);
        match *event {
            Event::Invoke(index) => {
                rows[index].0 = row;
                cells.push(format!("<time style=\"grid-row: {row}\">{at}</time>"));
            }
            Event::Complete(index) => rows[index].1 = row + 1,
            Event::FaultsStart | Event::FaultsStop => {
                let verb = if *event == Event::FaultsStart { "start" } else { "stop" };
                cells.push(format!(
                    "<div class=\"faults\" style=\"grid-row: {row}\">{at}: faults {verb}</div>"
                ));
            }
        }
    }
    for (((operation, (top, bottom)), lane), index) in operations.iter().zip(rows).zip(lanes).zip(first..) {
        let (class, text) = label(operation);
        let mark = if evidence.contains(&index) { " evidence" } else { "" };
        cells.push(format!(
            "<div id=\"op{index}\" class=\"op {class}{mark}\" style=\"grid-area: {top} / {} / {bottom}\" \
             title=\"op {index}  {}: {text}\">c{} {text}</div>",
            columns[&operation.node] + lane,
            operation.heading(),
            operation.client,
        ));
    }
    let template = format!("5.5em repeat({}, minmax(14em, 32em))", (next_column - 2).max(1));
    format!(
        "<div class=\"timeline\" style=\"grid-template-columns: {template}\">\n{}\n</div>\n",
        cells.join("\n")
    )
}

/// Puts each operation in its node's first free lane. Also returns each node's number of lanes.
fn lanes(operations: &[JepsenOperation]) -> (Vec<usize>, SortedMap<u32, usize>) {
    let mut busy_until: SortedMap<u32, Vec<u64>> = SortedMap::new();
    let mut lanes = Vec::new();
    for operation in operations {
        let of_node = busy_until.entry(operation.node).or_default();
        let lane = of_node.iter().position(|until| *until < operation.begun_ns).unwrap_or(of_node.len());
        of_node.resize(of_node.len().max(lane + 1), 0);
        of_node[lane] = operation.ended_ns.unwrap_or(u64::MAX);
        lanes.push(lane);
    }
    (lanes, busy_until.into_iter().map(|(node, lanes)| (node, lanes.len())).collect())
}

/// The CSS class of an operation, and its text as HTML.
fn label(operation: &JepsenOperation) -> (&'static str, String) {
    let f = &operation.call.f;
    let value = |value| shorten(&write::value(f, value));
    let (class, text) = match &operation.outcome {
        Outcome::Ok(reply) => ("ok", value(reply)),
        Outcome::Failed(why) => ("fail", format!("{} {}", value(&operation.call.value), shorten(why))),
        Outcome::Unsure(why) => ("info", format!("{} {}", value(&operation.call.value), shorten(why))),
    };
    (class, escape(&format!("{f} {text}")))
}

const OPERATIONS_MAX: usize = 2000;
