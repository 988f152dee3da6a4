//! Runs the experiments of the overlay papers through the command line, with few nodes.

use serde_json::Value;

use crate::support::{Finished, Run, ovid, temp_dir};

fn overlay(args: &[&str]) -> Finished {
    ovid(&["sim", "overlay"]).args(args).run()
}

/// The value of the metric `what` at the point `at`, in a report with a single seed.
fn value(report: &Value, what: &str, at: &str) -> f64 {
    report["values"][what][at][0].as_f64().unwrap_or_else(|| panic!("{what} at {at}: {report}"))
}

#[test]
fn a_small_overlay_is_connected_with_short_paths_for_any_job_count() {
    let report = |jobs: &str| {
        let args = [
            "--experiment",
            "paths",
            "--nodes",
            ovid_sim::tiers::size("40", "100"),
            "--seeds",
            "2",
            "--jobs",
            jobs,
            "--json",
        ];
        let mut report = overlay(&args).json();
        assert!(report.as_object_mut().expect("an object").remove("elapsed_ms").is_some());
        report
    };
    let one = report("1");
    assert_eq!(one, report("2"));
    assert!(value(&one, "unreachable", "0").abs() < f64::EPSILON, "{one}");
    assert!((2.0..5.0).contains(&value(&one, "mean", "0")), "{one}");
    assert!(value(&one, "hops", "0") >= value(&one, "longest", "0") / 2.0, "{one}");
}

#[test]
fn a_report_has_the_papers_figures_the_model_the_goals_and_a_plot() {
    let folder = temp_dir();
    let plots = folder.path().join("plots");
    let args = ["--experiment", "degree", "--nodes", "60", "--seeds", "1", "--failure-model", "send"];
    let plots_arg = ["--svg", plots.to_str().expect("UTF-8")];
    let report = overlay(&[&args[..], &plots_arg].concat()).ok();
    for part in
        ["60 nodes, seed 1; failure model send", "| 99.80 ", "nodes with full in-degree", "at least 99.8 %"]
    {
        assert!(report.contains(part), "{part}: {report}");
    }
    let args = ["--experiment", "paths", "--nodes", "60", "--seeds", "1"];
    overlay(&[&args[..], &plots_arg].concat()).ok();
    let svg = std::fs::read_to_string(plots.join("overlay-paths.svg")).expect("a plot");
    assert!(svg.starts_with("<svg ") && svg.contains("pairs of nodes, %"), "{svg}");
}

#[test]
fn partitioned_halves_merge_again() {
    let args = ["--experiment", "partition", "--nodes", "60", "--seeds", "1", "--json"];
    let report = overlay(&args).json();
    assert!(value(&report, "islands", "60") >= 2.0, "nobody heard the other half: {report}");
    assert!(value(&report, "together", "0") <= 30.0, "{report}");
    assert!((value(&report, "reached", "0") - 100.0).abs() < f64::EPSILON, "{report}");
}

#[test]
fn invalid_arguments_are_explained() {
    let mistakes: [(&[&str], &str); 6] = [
        (
            &["--experiment", "degrees"],
            "[possible values: reliability, healing, degree, paths, plumtree, churn, partition",
        ),
        (&["--nodes", "10"], "--experiment <NAME>"),
        (&["--active-size", "3"], "overlay options need --experiment"),
        (&["--experiment", "degree", "--runs", "3"], "--runs is for scenarios"),
        (&["--experiment", "degree", "--k-active", "9"], "k_active = 9: at most active_size"),
        (&["--experiment", "degree", "--svg", "/dev/null/plots"], "folder for plots /dev/null/plots"),
    ];
    for (args, what) in mistakes {
        assert_eq!(overlay(args).fails(2, &[what]).stdout, "");
    }
}
