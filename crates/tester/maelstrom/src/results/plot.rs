//! Plots request latency over time as an SVG file.

use ovid_agent::time::Time;
use ovid_trace::plot::{Axis, Plot, Series};

use super::report::milliseconds;
use crate::workload::Timed;

/// Plots the successful requests, with a band for each period in which faults were active.
pub(super) fn latencies(title: &str, requests: &[Timed], faults: &[(Time, Time)]) -> String {
    let of_kind = |is_read: bool| {
        let requests = requests.iter().filter(|request| request.is_read == is_read);
        let point = |request: &Timed| Some((seconds(request.begun), milliseconds(request.took?)));
        requests.filter_map(point).collect()
    };
    let plot = Plot {
        name: "latencies",
        title: title.to_owned(),
        x: Axis::linear("seconds"),
        y: Axis::logarithmic("latency in ms"),
        series: vec![Series::dots("reads", of_kind(true)), Series::dots("others", of_kind(false))],
    };
    let faults: Vec<(f64, f64)> = faults.iter().map(|(from, to)| (seconds(*from), seconds(*to))).collect();
    plot.svg_with_bands("faults", &faults)
}

#[expect(clippy::cast_precision_loss, reason = "a run is far shorter than 2^53 ns")]
fn seconds(at: Time) -> f64 {
    at.as_nanos() as f64 / 1e9
}
