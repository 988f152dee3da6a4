//! Checks that parsing scales linearly. With quadratic running time, each of these tests would time out.

use ovid_agent::cpu_limit::within;

use super::*;

const LIMIT: Duration = Duration::from_secs(20);

/// A single-line JSON object with `count` entries.
fn line(count: usize, entry: impl Fn(usize) -> String) -> String {
    let entries: Vec<String> = (0..count).map(|number| format!("\"a{number}\": {}", entry(number))).collect();
    format!("{{{}}}", entries.join(", "))
}

fn errors(text: &str) -> usize {
    within(LIMIT, || read(text, Format::Json, &registry()).expect_err("mistakes").len())
}

#[test]
fn errors_in_one_long_line() {
    let text = line(30_000, |_| r#"{"type": "dummy", "box": "127.0.0.1:99999"}"#.to_owned());
    assert_eq!(errors(&text), 30_000);
}

#[test]
fn unknown_attributes_of_one_agent() {
    let attrs = line(30_000, |number| number.to_string());
    let text = format!(r#"{{"a": {{"type": "dummy", "box": "127.0.0.1:4000", "attrs": {attrs}}}}}"#);
    assert_eq!(errors(&text), 30_000);
}

#[test]
fn unknown_route_targets_among_many_agents() {
    let nobody: Vec<String> = (0..10_000).map(|number| format!("\"b{number}\": 1")).collect();
    let routes = format!(r#", "routes": {{"all": {{{}}}}}"#, nobody.join(", "));
    let text = line(10_000, |number| {
        let routes = if number == 0 { routes.as_str() } else { "" };
        format!(r#"{{"type": "dummy", "box": "127.0.0.1:4000"{routes}}}"#)
    });
    assert_eq!(errors(&text), 10_000);
}

#[test]
fn members_of_one_log() {
    let count = 400;
    let members: Vec<String> = (0..count).map(|number| format!("a{number}")).collect();
    let log = json!({"members": members});
    let text = line(count, |_| {
        json!({"type": "ledger", "box": "127.0.0.1:4000", "attrs": {"log": log}}).to_string()
    });
    let configuration = within(LIMIT, || parse_valid(&text, Format::Json));
    assert!(configuration.agents.values().all(|entry| entry.routes["log"].0.len() == count - 1));
}

#[test]
fn agents_and_boxes_of_one_grid() {
    let text =
        line(20_000, |number| format!(r#"{{"type": "dummy", "box": "127.0.{}.1:4000"}}"#, number % 200));
    let configuration = within(LIMIT, || {
        let configuration = parse_valid(&text, Format::Json);
        parse_valid(&configuration.to_line(), Format::Json)
    });
    assert_eq!(configuration.agents_by_box().len(), 200);
}
