//! Each reader on short outputs.

use std::fmt::Write as _;
use std::path::Path;

use ovid_agent::time::Time;

use crate::{
    Difference, DifferenceKind, Mark, Outcome, Reading, automake, ctest, go, gradescope, is_runner_report,
    junit, libtest, reporters, tap,
};

/// Each test with a sign for its outcome, and `!` for a failure outside the tests.
fn outline(reading: &Reading) -> String {
    let sign = |outcome| match outcome {
        Outcome::Passed => '+',
        Outcome::Failed => '-',
        Outcome::Skipped => '~',
    };
    let tests = reading.tests.iter().map(|test| format!("{}{}", sign(test.outcome), test.name));
    let unfinished = reading.unfinished.iter().map(|name| format!("?{name}"));
    tests.chain(unfinished).chain(reading.error.iter().map(|_| "!".to_owned())).collect::<Vec<_>>().join(" ")
}

#[test]
fn tap_needs_its_plan() {
    for (output, expected) in [
        ("1..2\nok 1 - a\n    not ok 1 - inner\nnot ok 2 - b\n", "+a -b"),
        ("1..2\n", "!"),
        ("not ok 1 a\n", "-a"),
        ("ok 1 - a\n", "+a !"),
        ("ok - a\nnot ok - b\n", "+a -b"),
        ("1..1\n\x1b[31mnot ok 1 - a\x1b[0m\n", "-a"),
        ("1..2\n    1..2\n    ok 1\nok 1 a\n    ok 1\n    1..1\nok 2 b\n", "-a +b"),
        ("bail OUT! no database\n", "!"),
        ("1..0 # no database\n", "~(all)"),
        ("1..3\rok 2\rok\r\nok 1\r", "+2 +3 +1"),
        ("1..2\nok 1\nok 3\n", "+1 +3 !"),
        ("1..2\nok 1 a\nok 1 b\n", "+a +b !"),
        ("ok 1\n1..2\nok 2\n", "+1 +3 !"),
        ("1..1\nok 1\nok 1\n1..1\nTAP version 14\n1..1\nok 1\n", "+1 +2 +3"),
        ("1..2\nok 1 a\n1..1\nok 1 b\nok 2 c\n", "+a +b +c !"),
        ("ok 1 a # SKIP offline\nnot ok 2 b # TODO\nok\nokay\n1..3\n", "~a ~b +3"),
        ("1..1\nnot ok 1 a # SKIP\n", "~a"),
        ("1..2\nok 1 a\n", "+a !"),
        ("TAP version 13\nok 1 a\n", "+a !"),
        ("1..1\nok 1 a\nBail out! no database\n", "+a !"),
        ("ok 1 a\nnot ok, retrying\n", ""),
    ] {
        assert_eq!(outline(&tap::read(&output.into())), expected, "{output}");
    }
}

#[test]
fn a_directive_of_tap_follows_the_first_sign_between_spaces() {
    for (point, expected) in [
        ("ok 1 - Set #insert", "+Set #insert"),
        ("ok 1 - Set #insert # skipped: later", "~Set #insert"),
        ("not ok 1 - Reader #skip", "-Reader #skip"),
        ("not ok 1 - a #TODO", "~a"),
        ("ok 1 - # SKIP", "~1"),
        ("ok 1 - see page#skip", "+see page#skip"),
        ("not ok 1 - a # b # TODO", "-a # b # TODO"),
        (r"not ok 1 - a \# TODO", "-a # TODO"),
        (r"not ok 1 - a \\# TODO", r"~a \"),
        (r"ok 1 - a \\\# b \n", r"+a \# b \n"),
        ("ok 1 - a # time=1.5ms", "+a"),
        ("ok 3rd try", "+3rd try"),
    ] {
        assert_eq!(outline(&tap::read(&format!("1..1\n{point}\n").as_str().into())), expected);
    }
}

#[test]
fn subtests_and_yaml_belong_to_their_test_point() {
    for (body, expected) in [
        ("# Subtest: a\n    not ok 1\n    1..1\nok 1 a", "-a"),
        ("    not ok 1\n    1..1\nnot ok 1 a # TODO", "~a"),
        ("        not ok 1\n    not ok 1 # TODO\n    ok 2\nok 1 a", "+a"),
        ("    ok 1 # SKIP\nok 1 a", "~a"),
        ("    Bail out!\nok 1 a", "+a !"),
        ("    ok 1\n      ---\n      text: |\n        ...\n        Bail out!\n      ...\nok 1 a", "+a"),
        ("ok 1 a\n# comment\n  ---\n  text: |\n\n    Bail out!\n  ...\npragma +other", "+a"),
    ] {
        assert_eq!(outline(&tap::read(&format!("1..1\n{body}\n").as_str().into())), expected, "{body}");
    }
    let reading = tap::read(&"1..9\nnot ok 1\n  ---\n\n  got: 3\n  ...\nok 2 # SKIP no \\#1\n".into());
    assert!(reading.tests[0].message.contains("got: 3") && reading.tests[1].message == "no #1");
    assert!(reading.not_run == 7 && !reading.is_complete());
}

#[test]
fn every_try_of_ctest_counts() {
    let output = "    Start 1: a b (run 1/2)\n1/2 Test #1: a b ....***Timeout  1.00 sec\n    Start 1: a b (run 2/2)\n    \
                  Test #1: a b ....   Passed    0.00 sec\n    Start 2: c\n2/2 Test #2: c ...***Skipped   0.00 sec\n";
    let mut reading = Reading::default();
    ctest::add_tries(&mut reading, &output.into());
    assert_eq!(outline(&reading), "-a b +a b ~c");
}

#[test]
fn every_try_of_nextest_counts() {
    let lines = "  TRY 1 FAIL [   0.568s] (───) a b::c\n        PASS [   0.1s] a::bin/x d\n   FLAKY 2/3 [   0.024s] (1/2) a e\n";
    for (start, expected) in [(" Nextest run ID 7\n", "-a.b::c +a::bin/x.d -a.e"), ("", "")] {
        let mut reading = Reading::default();
        crate::nextest::add_results(&mut reading, &format!("{start}{lines}").as_str().into());
        assert_eq!(outline(&reading), expected);
    }
}

#[test]
fn a_pass_in_a_rerun_of_surefire_or_nextest_is_a_failure() {
    let xml = "<testsuite><testcase name='a'><flakyFailure/></testcase><testcase name='b'><flakyError/></testcase></testsuite>";
    assert_eq!(outline(&junit::read(xml).unwrap()), "-a -b");
}

#[test]
fn go_believes_only_marked_lines() {
    let output = "\x16=== RUN   TestA\n=== RUN   TestB\n--- FAIL: TestA (0.00s)\nno newline\x16--- PASS: TestA \
                  (0.00s)\n\x16=== NAME  \n\x16=== RUN   BenchmarkC\n\x16PASS\n";
    assert_eq!(outline(&go::read(&output.into(), false)), "+TestA");
    assert_eq!(
        outline(&go::read(&"\x16=== RUN   TestA\n--- PASS: TestA (0.00s)\nPASS\n".into(), false)),
        "?TestA"
    );
}

#[test]
fn unmarked_lines_of_go_need_their_exact_form() {
    let output = "=== RUN   TestA\n=== RUN ELECTION ===\n--- FAIL: ping to 2\n    a.go:1: it printed:\n        \
                  --- FAIL: TestA (0.00s)\n--- PASS: TestA (0.00s)\nPASS\n";
    assert_eq!(outline(&go::read(&output.into(), false)), "+TestA");
}

#[test]
fn the_marks_and_escapes_of_go_1_27_are_not_in_a_message() {
    let output = "\x16=== RUN   TestA\n\x0f    a_test.go:5: one\n        \x1b\x1b[31mtwo\x0e\n    a_test.go:6: \x1b\x16--- PASS: \
                  TestA (0s)\n\x16--- FAIL: TestA (0s)\n\x16FAIL\n";
    let reading = go::read(&output.into(), false);
    assert_eq!(outline(&reading), "-TestA");
    assert!(reading.tests[0].message.starts_with("a_test.go:5: one\n    two\na_test.go:6: "));
}

#[test]
fn the_json_of_go_mixes_its_packages() {
    let events = [
        ("run", "a", Some("TestX"), ""),
        ("output", "a", Some("TestX"), "=== RUN   TestX\n"),
        ("run", "b", Some("TestX"), ""),
        ("run", "b", Some("TestX/row"), ""),
        ("output", "b", Some("TestX/row"), "    b_test.go:4: too small\n"),
        ("output", "a", Some("TestX"), "--- FAIL: TestX (0s)\n"),
        ("pass", "a", Some("TestX"), ""),
        ("fail", "b", Some("TestX/row"), ""),
        ("fail", "b", Some("TestX"), ""),
        ("output", "a", None, "PASS\n"),
        ("pass", "a", None, ""),
        ("skip", "c", None, ""),
        ("run", "b", Some("TestY"), ""),
    ];
    let line = |(action, package, test, output)| {
        serde_json::json!({"Action": action, "Package": package, "Test": test, "Output": output}).to_string()
    };
    let reading = go::read(&events.map(line).join("\n").as_str().into(), true);
    assert_eq!(outline(&reading), "+a.TestX -b.TestX ?b.TestY");
    assert_eq!(reading.tests[1].message, "b_test.go:4: too small");
}

#[test]
fn the_lines_of_automake_need_their_summary() {
    let log = "FAIL: b\n=======\n\nPASS: inner\ntoo small\n\nSKIP: c\n=======\n";
    let read = |output: &str| automake::read(&output.into(), |_| Ok(Some(log.to_owned()))).unwrap();
    let reading = read(&format!(
        "ERROR: no manual\nPASS: a\nFAIL: b.sh\nXFAIL: c 1 # TODO\n# TOTAL: 3\n# PASS:  1\n.. contents::\n{log}\
         Testsuite summary for shop\n# TOTAL: 3\nSee ./test-suite.log for debugging.\n"
    ));
    assert_eq!(outline(&reading), "+a -b.sh ~c 1");
    assert_eq!(reading.tests[1].message, "PASS: inner\ntoo small");
    assert_eq!(
        outline(&read("PASS: a\n1 test passed\nPASS: a\nXPASS: b\n1 of 2 tests failed\n")),
        "+a +a[2] -b"
    );
    assert_eq!(outline(&read("PASS: a\nFAIL: b\n")), "");
}

#[test]
fn colours_hide_no_result() {
    let output = "running 1 test\ntest a ... \x1b[32mok\x1b(B\x1b[m\n\ntest result: \x1b[32mok\x1b(B\x1b[m. 1 passed; 0 failed\n";
    assert_eq!(outline(&libtest::read(&output.into(), "", true)), "+a");
}

#[test]
fn a_refused_call_excuses_the_next_failure_in_tap_and_those_in_the_same_buffer() {
    let at = Time::from_nanos;
    for (writes, expected) in [([0, 1, 2, 3], [false, true, false]), ([0, 1, 1, 1], [false, true, true])] {
        let mut reading = tap::read(&"not ok 1 - a\nok 2\nnot ok 3\nnot ok 4\n1..4\n".into());
        let kind = DifferenceKind::Refused("It is refused.".to_owned());
        let time_of = |mark| Some(at(if mark == Mark::Line(0) { 10 } else { 15 }));
        let refusal = Difference { kind, during: at(15)..=at(15), thread: None };
        reading.date(&(at(0)..=at(50)), time_of, |line| writes[line], &[refusal]);
        assert_eq!([0, 2, 3].map(|place| reading.tests[place].refusal.is_some()), expected);
    }
}

#[test]
fn a_go_test_is_skipped_only_if_all_its_innermost_subtests_are() {
    let start = "=== RUN   TestA\n--- PASS: TestA (0s)\n    --- PASS: TestA/x (0s)\n        --- SKIP: TestA/x/y (0s)\n";
    assert_eq!(outline(&go::read(&format!("{start}PASS\n").as_str().into(), false)), "~TestA");
    assert_eq!(
        outline(&go::read(&format!("{start}    --- PASS: TestA/z (0s)\nPASS\n").as_str().into(), false)),
        "+TestA"
    );
}

#[test]
fn a_parallel_rust_test_is_blamed_only_if_it_must_be_the_cause() {
    let list = "a: test\nb: test\nc: test\n\n3 tests, 0 benchmarks\n";
    for (lines, expected) in [
        ("test c ... ok\ntest a ... ok\n", "+c +a ?b"),
        ("test a ... ok\n", "+a !"),
        ("test b has been running for over 60 seconds\n", "?b"),
        (
            "test a ... ok\nnoisetest b ... ok\ntest c ... ok\ntest result: ok. 3 passed; 0 failed\n",
            "+a +c +b",
        ),
        ("test a ... ok\ntest result: ok. 1 passed; 0 failed\n", "+a !"),
    ] {
        assert_eq!(
            outline(&libtest::read(&format!("running 3 tests\n{lines}").as_str().into(), list, false)),
            expected
        );
    }
}

#[test]
fn a_launched_runner_must_report() {
    let (launch, run) = ("{\"event\":\"launch\"}\n", "{\"event\":\"begin\"}\n{\"event\":\"end\"}\n");
    let xml = |text: &str| format!("{launch}{}\n", serde_json::json!({"event": "junit", "xml": text}));
    for (events, is_silent) in [
        (format!("{launch}{run}"), false),
        (format!("{launch}{run}{launch}"), true),
        (xml("<testsuite><testcase name='a'/></testsuite>"), false),
        (xml("<testsuite><testcase name='a'/>"), true),
    ] {
        assert_eq!(reporters::read(&events).has_silent_runner, is_silent, "{events}");
    }
}

#[test]
fn a_name_is_the_same_in_all_seeds_and_differs_within_one() {
    let xml = "<testsuite><testcase name='a[x.Upload@2f0a87b3]'/><testcase name='b[me@decade]'/></testsuite>";
    assert_eq!(outline(&junit::read(xml).unwrap()), "+a[x.Upload] +b[me@decade]");
    assert_eq!(outline(&tap::read(&"ok 1 equal\nnot ok 2 equal\n1..2\n".into())), "+equal -equal[2]");
}

#[test]
fn ctest_shows_which_test_has_made_a_refused_call() {
    let failed = |name| format!("<testcase name='{name}' status='fail'/>");
    let mut reading = junit::read(&format!("<testsuite>{}{}</testsuite>", failed("a"), failed("b"))).unwrap();
    let output = "    Start 1: a\n1/2 Test #1: a ...***Failed\n    Start 2: b\n2/2 Test #2: b ...***Failed\n";
    ctest::add_tries(&mut reading, &output.into());
    let at = Time::from_nanos;
    let kind = DifferenceKind::Refused("It is refused.".to_owned());
    let time_of = |mark| if let Mark::Line(line) = mark { Some(at(10 * line as u64)) } else { None };
    reading.date(
        &(at(0)..=at(30)),
        time_of,
        |line| line,
        &[Difference { kind, during: at(5)..=at(5), thread: None }],
    );
    assert_eq!(
        reading.tests.iter().map(|it| it.refusal.is_some()).collect::<Vec<_>>(),
        [true, true, false, false]
    );
}

#[test]
fn other_xml_files_are_no_reports() {
    for path in [
        "a/target/surefire-reports/TEST-a.xml",
        "build/test-results/test/TEST-a.xml",
        "b/meson-logs/testlog.junit.xml",
    ] {
        assert!(is_runner_report(Path::new(path)));
    }
    for path in ["target/surefire-reports/testng-results.xml", "target/test-classes/TEST-a.xml", "pom.xml"] {
        assert!(!is_runner_report(Path::new(path)));
    }
}

/// A quadratic reader would take many minutes.
#[test]
fn many_failures_are_read_quickly() {
    const COUNT: usize = 30_000;
    let each = |before: &str, after: &str| {
        (0..COUNT).fold(String::new(), |mut text, number| {
            writeln!(text, "{before}t{number}{after}").unwrap();
            text
        })
    };
    let [lines, outputs, names] =
        [each("test ", " ... FAILED"), each("---- ", " stdout ----\nwhy"), each("    ", "")];
    let output =
        format!("running {COUNT} tests\n{lines}failures:\n{outputs}failures:\n{names}test result: FAILED.");
    let reading = libtest::read(&output.as_str().into(), "", true);
    assert!(reading.tests.len() == COUNT && reading.tests[COUNT - 1].message == "why");
}

#[test]
fn a_script_names_a_test_alike_in_a_pass_and_in_a_failure() {
    let output = "--- wc test: PASS\n[PASS] Part 1: small (0.2s)\nFAIL: double (two)\nFAIL: large (expected 50)\n\
                  slow ... FAILED: no answer\n*** PASSED ALL TESTS\nPASSED: 3\n# FAIL:  0\nPASSED: 2 of 5\n";
    let tests = crate::verdicts::read(&[output.into()], None).tests;
    let found: Vec<_> = tests.iter().map(|it| (it.name.as_str(), it.outcome == Outcome::Passed)).collect();
    let passed = [("wc test", true), ("Part 1: small", true)];
    assert_eq!(found, [&passed[..], &[("double (two)", false), ("large", false), ("slow", false)]].concat());
}

#[test]
fn a_number_sign_in_tap_may_belong_to_the_name() {
    let tests = tap::read(&"1..2\nok 1 - case #1\nok 2 - case #2 # SKIP later\n".into()).tests;
    let found: Vec<_> = tests.iter().map(|it| (it.name.as_str(), it.outcome == Outcome::Passed)).collect();
    assert_eq!(found, [("case #1", true), ("case #2", false)]);
}

#[test]
fn a_pattern_for_verdicts_may_span_lines() {
    let pattern = regex_lite::Regex::new(r"Testing (?<name>\w+)\n(?<passed>Passed)?").unwrap();
    let tests =
        crate::verdicts::read(&["Testing a\r\nPassed\nTesting b\nlost it\n".into()], Some(&pattern)).tests;
    let found: Vec<_> = tests.iter().map(|it| (it.name.as_str(), it.message.as_str())).collect();
    assert_eq!(found, [("a", ""), ("b", "Testing b\nlost it")]);
}

/// Each test with its score and its maximum.
fn marks(reading: &Reading) -> String {
    let number = |value: Option<f64>| value.map_or_else(|| "-".to_owned(), |it| it.to_string());
    let mark = |it: &crate::TestResult| {
        format!("{} {}/{}", it.name, number(it.grading.score), number(it.grading.weight))
    };
    reading.tests.iter().map(mark).collect::<Vec<_>>().join(", ")
}

#[test]
fn marks_keep_repeated_names_apart_and_their_total_is_no_test() {
    let output = "running 1/2\na: 10/10\na[2]: 1/1\nb ... 2.5 / 5 points\na: -1/10\nTotal 12.5/26\n";
    let reading = crate::verdicts::read(&[output.into()], None);
    assert_eq!(marks(&reading), "a 10/10, a[2] 1/1, b 2.5/5, a[3] -1/10, (overall) 12.5/26");
    assert_eq!(outline(&reading), "+a +a[2] -b -a[3] ~(overall)");
    assert_eq!(marks(&crate::verdicts::read(&["Final grade: 7 out of 9\n".into()], None)), "Final grade 7/9");
    assert_eq!(marks(&crate::verdicts::read(&["a: 1/1\nPart 1: 1/1\nTotal: 1/1\n".into()], None)), "");
    assert_eq!(marks(&crate::verdicts::read(&["acks: 2/3\na: PASS\n".into()], None)), "a -/-");
}

#[test]
fn a_pattern_captures_marks() {
    for (pattern, output, expected) in [
        (r"(?<name>\w+) got (?<score>\d+) of (?<max>\d+)", "a got 1 of 2", "a 1/2"),
        (r"(?<name>\w+) got (?<score>\d+)", "a got 1", "a 1/-"),
        (r"(?<name>\w+) \[(?<max>\d+)\] (?<passed>ok)?", "a [3] ok\nb [4] no", "a 3/3, b 0/4"),
        (r"(?<name>\w+): (?:(?<passed>10/10)|\d+/10)", "a: 10/10\na: 8/10", "a 10/10, a[2] 8/10"),
        (r"(?<name>\w+) \d+/\d+ (?<passed>ok)?", "a 1/2 ok", "a -/-"),
    ] {
        let pattern = regex_lite::Regex::new(pattern).unwrap();
        assert_eq!(marks(&crate::verdicts::read(&[output.into()], Some(&pattern))), expected);
    }
}

#[test]
fn nearly_every_field_for_gradescope_is_optional() {
    let json = r#"{"visibility": "hidden", "tests": [{"score": "2.5", "max_score": 2, "visibility": "visible"},
        {"name": "a", "score": -1}, {"name": "a", "max_score": 4, "status": "passed"},
        {"number": "1.2", "score": 1, "max_score": 1, "status": "failed"}, {"name": "(overall)"}]}"#;
    let reading = gradescope::read(json).unwrap();
    assert_eq!(
        marks(&reading),
        "test 1 2.5/2, a -1/-, a[2] 4/4, test 1.2 1/1, (overall)[2] 0/-, (overall) 6.5/-"
    );
    assert_eq!(outline(&reading), "+test 1 -a +a[2] -test 1.2 +(overall)[2] ~(overall)");
    let shown: Vec<_> = reading.tests[..2].iter().map(|it| it.grading.visibility.as_deref()).collect();
    assert_eq!(shown, [Some("visible"), Some("hidden")]);
    assert_eq!(
        marks(&gradescope::read(r#"{"score": 3, "tests": [{"score": 1}]}"#).unwrap()),
        "test 1 1/-, (overall) 3/-"
    );
    for json in ["", "[]", "{}", r#"{"tests": [{"name": "a"}]}"#, r#"{"score": "NaN"}"#, r#"{"score": [1]}"#]
    {
        assert!(gradescope::read(json).is_err(), "{json}");
    }
}
