use proptest::prelude::*;
use serde_json::json;

use super::check::{Check, Checker};
use super::{events, write};
use crate::history::{JepsenCall, Model, Operation, Outcome, Validity, Verdict};
use crate::workloads::SEARCH_LIMIT;

fn check(text: &str) -> Result<Verdict, String> {
    let history = events::parse(text)?;
    Check::new(&history).run(Checker::of(&history)?, Model::StrictSerializable, SEARCH_LIMIT)
}

/// Builds a history of consecutive operations, each with its function and the values of its two events.
fn sequential(operations: &[(&str, &str, &str)]) -> String {
    let events = operations.iter().flat_map(|(f, call, reply)| [("invoke", f, call), ("ok", f, reply)]);
    let lines =
        events.map(|(kind, f, value)| format!("{{:process 3, :type :{kind}, :f :{f}, :value {value}}}"));
    lines.collect::<Vec<_>>().join("\n")
}

#[test]
fn each_workload_is_inferred_and_checked() {
    // Each history ends with an operation that is checked once with a correct reply and once with a wrong
    // one.
    for (first, (f, call), correct, wrong) in [
        (("write", "1", "1"), ("read", "nil"), "1", "nil"),
        (("write", "[:a \"x\"]", "[:a \"x\"]"), ("read", "[:b nil]"), "[:b nil]", "[:b \"x\"]"),
        (("write", "-1", "-1"), ("read", "nil"), "-1", "1"),
        (("txn", "[[:w :x 1]]", "[[:w :x 1]]"), ("txn", "[[:r :x nil]]"), "[[:r :x 1]]", "[[:r :x nil]]"),
        (
            ("txn", "[[:append 1 :a]]", "[[:append 1 :a]]"),
            ("txn", "[[:r 1 nil]]"),
            "[[:r 1 [:a]]]",
            "[[:r 1 []]]",
        ),
        (("broadcast", "0", "0"), ("read", "nil"), "#{0}", "()"),
        (("add", "2", "2"), ("read", "nil"), "2", "3"),
        (("generate", "nil", "[1 2]"), ("generate", "nil"), "[1 3]", "[1 2]"),
        (("echo", "\"a\"", "\"a\""), ("echo", "\"b\""), "{:type \"echo_ok\", :echo \"b\"}", "{:echo \"a\"}"),
    ] {
        for (reply, validity) in [(correct, Validity::Valid), (wrong, Validity::Invalid)] {
            let text = sequential(&[first, (f, call, reply)]);
            assert_eq!(check(&text).map(|verdict| verdict.validity), Ok(validity), "{text}");
        }
    }
}

#[test]
fn all_layouts_give_the_same_operations() {
    let plain = sequential(&[("write", "1", "1")]);
    let json = [
        r#"{"process":3,"type":"invoke","f":"write","value":1}"#,
        r#"{"process":3,"type":"ok","f":"write","value":1}"#,
    ];
    let nemesis =
        r#"{:process :nemesis, :type :info, :f :start, :value [:isolated {"n1" #{"n2"}} #inst "2020" 1/2]}"#;
    for text in [
        format!("; a comment\n[{plain}]\n"),
        format!("\u{feff}({})", plain.replace('\n', "\r\n")),
        plain.replace('{', "#jepsen.history.Op{"),
        format!("{nemesis}\n{plain}"),
        json.join("\n"),
        format!("[\n  {}\n]", json.join(",\n")),
    ] {
        let operations = |text| events::parse(text).expect(text).operations;
        assert_eq!(operations(&text), operations(&plain), "{text}");
    }
}

#[test]
fn the_order_of_events_counts_and_not_their_times() {
    let stale = sequential(&[("write", "1", "1"), ("read", "nil", "nil")]).replace('}', ", :time 5}");
    assert_eq!(check(&stale).expect("a history").validity, Validity::Invalid);
}

#[test]
fn an_info_operation_may_take_effect_and_a_failed_one_may_not() {
    let text = sequential(&[("write", "1", "1"), ("read", "nil", "1")]);
    let validity = |kind| check(&text.replacen(":ok", kind, 1)).expect("a history").validity;
    assert_eq!([validity(":info"), validity(":fail")], [Validity::Valid, Validity::Invalid]);
}

#[test]
fn findings_show_the_original_keys_and_values_and_invent_no_node() {
    let text = sequential(&[("write", "[:k :a]", "[:k :a]"), ("read", "[:k nil]", "[:k :b]")]);
    let what = check(&text).expect("a history").findings.remove(0).what;
    assert_eq!(
        what.lines().next(),
        Some(r#"Client 3 read "b" from key "k" at 0.004 s, but no client had written "b"."#)
    );
}

#[test]
fn what_cannot_be_checked_is_refused_with_its_line() {
    let write = sequential(&[("write", "1", "1")]);
    let (invoke, ok) = write.split_once('\n').expect("two events");
    for (text, why) in [
        (String::new(), "the history has no operations"),
        ("hello".to_owned(), "line 1: expected an event"),
        (format!("{write}\n{{:type"), "line 3: the file ends inside this event"),
        (format!("[{write}"), "line 2: the file ends before its closing bracket"),
        (format!("[{write}]\n[{write}]"), "line 2: unexpected text after"),
        (
            format!("{invoke}\n{invoke}"),
            "line 2: process 3 invokes an operation, but its operation on line 1",
        ),
        (format!("\n{ok}"), "line 2: process 3 has no pending :invoke"),
        (
            format!("{invoke}\n{}", ok.replace("write", "read")),
            "line 2: this :read does not match the :write",
        ),
        (sequential(&[("write", "1", "1"), ("lock", "1", "1")]), "line 3: expected :read, :write or :cas"),
        (sequential(&[("txn", "[[:w 1 1]]", "[[:w 1 1]]"); 2]), "line 3: [\"w\",1,1] occurs a second time"),
        (sequential(&[("lock", "1", "1")]), "cannot infer a workload from the functions :lock"),
        (sequential(&[("poll", "[]", "[]")]), "kafka histories cannot be checked"),
        (
            sequential(&[("write", &("[".repeat(100_000) + &"]".repeat(100_000)), "1")]),
            "line 1: this event is nested",
        ),
    ] {
        let error = check(&text).expect_err(why);
        assert!(error.starts_with(why), "{error}");
    }
}

proptest! {
    #[test]
    fn a_written_history_is_read_back(text in "(?s).{0,12}", number in any::<i64>()) {
        let value = json!([["w", text, number], ["r", {&text: [null, true, 0.5]}, []]]);
        let outcomes = [Outcome::Ok(value.clone()), Outcome::Failed(text.clone()), Outcome::Unsure(text.clone())];
        let operations = outcomes.into_iter().zip(1..).map(|(outcome, turn)| {
            let call = JepsenCall { is_final: turn == 2, ..JepsenCall::new("txn", value.clone()) };
            Operation { client: 7, node: 2, call, begun_ns: turn * 10, ended_ns: Some(turn * 10 + 1), outcome }
        });
        let operations: Vec<_> = operations.collect();
        let (mut edn, mut plain) = (Vec::new(), Vec::new());
        write::history(&operations, &[], &mut edn, &mut plain).expect("vectors take everything");
        let read = events::parse(str::from_utf8(&edn).expect("UTF-8")).map(|history| history.operations);
        prop_assert_eq!(read, Ok(operations));
        prop_assert_eq!(str::from_utf8(&plain).expect("UTF-8").lines().count(), 6);
    }

    #[test]
    fn a_damaged_history_causes_no_panic(at in any::<prop::sample::Index>(), cut in 0_usize..9, insert in r#"[\[\]{}()#:;"\\ _^é0-9a-z]{0,4}"#) {
        let mut text = sequential(&[("txn", "[[:w :x 1]]", "[[:w :x 1]]"), ("txn", "[[:r :x nil]]", "[[:r :x 2]]")]);
        let at = at.index(text.len());
        text.replace_range(at..text.len().min(at + cut), &insert);
        prop_assert!(check(&text).map_or_else(|why| !why.is_empty(), |verdict| !verdict.figures.is_empty()));
    }
}
