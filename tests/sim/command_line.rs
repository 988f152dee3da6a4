//! The command line of `ovid sim`.

use clap::Parser;
use ovid::trace::Event;
use ovid_testbed::cli::sim::{SimArgs, page_plan};

use crate::support::{Finished, Run, ovid, temp_dir};

fn sim(args: &[&str]) -> Finished {
    ovid(&["sim"]).args(args).run()
}

#[test]
fn a_report_names_the_plan_and_the_speed() {
    let output =
        sim(&["flood", "--servers", "5", "--seed", "3", "--runs", "4", "--steps", "20", "--jobs", "2"]);

    assert_eq!(output.stderr, "", "no progress bar without a terminal");
    let report = output.ok();
    for part in
        ["carrier stream", "failure model rst", "seeds 3 to 6", "events/s", "simulated", "no violations"]
    {
        assert!(report.contains(part), "{part}: {report}");
    }
}

#[test]
fn the_number_of_jobs_changes_nothing_but_the_time() {
    let report = |jobs: &str| {
        let args =
            ["flood", "--servers", "4", "--steps", "10", "--runs", "8", "--json", "--wire", "--jobs", jobs];
        let mut report = sim(&args).json();
        let report = report.as_object_mut().expect("an object");
        assert!(report.remove("elapsed_us").is_some() && report.remove("events_per_second").is_some());
        report.clone()
    };
    let one = report("1");
    assert_eq!(one, report("3"));
    assert_eq!((one["runs"].as_u64(), one["violation"].is_null()), (Some(8), true));
}

#[test]
fn a_trace_is_written_for_a_single_run() {
    let folder = temp_dir();
    let path = folder.path().join("trace.jsonl");
    let output = sim(&["flood", "--servers", "3", "--steps", "5", "--trace", path.to_str().expect("UTF-8")]);
    let trace = std::fs::read_to_string(&path).expect("a trace");
    let events: Vec<Event> =
        trace.lines().map(|line| serde_json::from_str(line).expect("an event")).collect();
    let events = events.len();
    assert!(events > 20);
    assert!(output.stdout.contains(&format!("trace: {events} events")), "{output:?}");
}

#[test]
fn invalid_arguments_are_explained() {
    let mistakes: [(&[&str], &str); 7] = [
        (&["fload"], "unknown scenario \"fload\"; did you mean flood?"),
        (&["nothing"], "unknown scenario \"nothing\"; expected one of"),
        (&["flood", "--faults", "fire"], "unknown fault \"fire\"; expected one of loss,"),
        (
            &["flood", "--faults", "loss"],
            "flood on stream does not support the fault \"loss\"; it supports break,",
        ),
        (&["flood", "--servers", "0"], "needs at least one server"),
        (&["flood", "--runs", "0"], "--runs 0"),
        (&["flood", "--trace", "/no/such/folder/trace"], "cannot write the trace to /no/such/folder/trace"),
    ];
    for (args, what) in mistakes {
        assert_eq!(sim(args).fails(2, &[what]).stdout, "");
    }
}

#[test]
fn the_list_names_scenarios_and_their_faults() {
    let list = sim(&["list"]).stdout;
    assert!(
        list.contains("flood: ") && list.contains("faults on datagram: duplicate,reorder,pause"),
        "{list}"
    );
}

#[test]
fn the_page_of_each_scenario_shows_a_small_fault_free_run() {
    #[derive(Parser)]
    struct Line {
        #[command(flatten)]
        sim: SimArgs,
    }
    let args = Line::parse_from(["sim", "x", "--serve"]).sim;
    for scenario in ovid::sim::scenarios() {
        let plan = page_plan(&*scenario, &args).expect("a valid plan");
        assert!(plan.faults.is_empty() && plan.servers <= 5 && plan.steps == 5, "{}", scenario.name());
    }
}
