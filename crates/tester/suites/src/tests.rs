use std::io;
use std::path::Path;

use ovid_shell::{Command, Ending};

use super::*;

mod readers;

struct Printed(&'static str);

impl Outputs for Printed {
    fn standard_output(&self) -> Output {
        self.0.into()
    }

    fn standard_error(&self) -> Output {
        "".into()
    }

    fn suite_file(&self, _: &'static str) -> io::Result<String> {
        Ok(String::new())
    }

    fn reports(&self, _: &Path) -> io::Result<Vec<String>> {
        Ok(Vec::new())
    }

    fn runner_reports(&self) -> io::Result<Vec<String>> {
        Ok(Vec::new())
    }
}

/// A suite that is not compiled in advance, because its line has two commands.
fn suite() -> Suite {
    prepared("true && cargo test", Suite::default())
}

fn bare(line: &str) -> Suite {
    prepared(line, Suite { is_bare: true, ..Suite::default() })
}

fn prepared(line: &str, settings: Suite) -> Suite {
    let command = Command { text: line.to_owned(), line: 1, env: [].into(), service: None };
    let mut suite = Suite { command: Some(command), ..settings };
    suite.prepare(Path::new("."), Path::new(".")).unwrap();
    suite
}

fn gap(suite: &Suite, output: &'static str) -> Option<String> {
    let mut progress = Progress::default();
    assert!(run(suite, &mut progress, output, 0).is_none() && progress.failure().is_none());
    progress.finish(suite).1
}

/// Returns the failure outside the tests, if there is one.
fn run(suite: &Suite, progress: &mut Progress, output: &'static str, code: i32) -> Option<Failure> {
    let ending = Ending { code: Some(code), how: format!("exit status {code}"), ..Ending::default() };
    let [part] = suite.parts() else { panic!("the line is one part") };
    let (reading, doubt) = part.read(suite, &Printed(output), &ending).unwrap();
    let failure = part.failure_outside_tests(&reading, &ending, suite);
    progress.add(suite, reading, doubt);
    failure
}

const PASSED: &str = "running 1 test\ntest a ... ok\n\ntest result: ok. 1 passed; 0 failed; 0 ignored\n";
const SKIPPED: &str =
    "running 1 test\ntest a ... ignored\n\ntest result: ok. 0 passed; 0 failed; 1 ignored\n";

#[test]
fn a_reported_pass_has_no_gap() {
    let (suite, mut progress) = (suite(), Progress::default());
    assert!(run(&suite, &mut progress, PASSED, 0).is_none() && progress.failure().is_none());
    let (tests, gap) = progress.finish(&suite);
    assert!(tests.len() == 1 && tests[0].outcome == Outcome::Passed && gap.is_none());
}

#[test]
fn a_status_of_zero_without_a_passed_test_proves_nothing() {
    for (output, why) in [("", "reported no tests"), (SKIPPED, "Every test was skipped")] {
        let (suite, mut progress) = (suite(), Progress::default());
        run(&suite, &mut progress, output, 0);
        assert!(progress.finish(&suite).1.unwrap().contains(why));
    }
}

#[test]
fn a_test_that_does_not_finish_fails() {
    let (suite, mut progress) = (suite(), Progress::default());
    run(&suite, &mut progress, "running 1 test\ntest a ... ", 101);
    assert!(progress.failure().unwrap().text.starts_with("The test a has failed."));
}

#[test]
fn a_status_that_no_test_explains_fails() {
    let failure = run(&suite(), &mut Progress::default(), PASSED, 3).unwrap();
    assert!(failure.text.contains("gave exit status 3"));
}

#[test]
fn a_test_that_has_passed_before_the_faults_must_pass_after_them() {
    let (suite, mut progress) = (suite(), Progress::default());
    run(&suite, &mut progress, PASSED, 0);
    progress.end_first_phase();
    run(&suite, &mut progress, SKIPPED, 0);
    assert!(progress.finish(&suite).1.unwrap().starts_with("After the faults"));
}

#[test]
fn a_bare_command_is_one_test() {
    for output in ["", "PASS\n", "FAIL\n", "ok\n", "range:\n1..3\n", "ok  \texample\t0.1s\n"] {
        assert_eq!(gap(&bare("./check"), output), None, "{output}");
    }
    let mut progress = Progress::default();
    assert!(run(&bare("./check"), &mut progress, "", 3).is_none());
    assert!(progress.failure().unwrap().text.starts_with("The test ./check has failed."));
    assert!(progress.notes.first().unwrap().contains("only by its exit status"));
}

#[test]
fn a_status_is_no_evidence_for_a_file_a_grade_a_named_test_or_a_known_runner() {
    let graded = Suite { is_bare: true, is_graded: true, ..Suite::default() };
    let named = Suite { is_bare: true, chosen: vec!["a".to_owned()], ..Suite::default() };
    for settings in [Suite::default(), graded, named] {
        assert!(gap(&prepared("./check", settings), "").is_some());
    }
    for line in [
        "pytest",
        "node --test",
        "npx jest",
        "bundle exec rspec",
        "ctest",
        "mvn test",
        "./gradlew :a:test",
        "gradle build",
        "./gradlew clean :a:integrationTest",
        "mvn install",
        "gotestsum",
    ] {
        assert!(gap(&bare(line), "").is_some(), "{line}");
    }
    for output in [SKIPPED, "TAP version 13\n1..0\n", "ok  \texample\t(cached)\n"] {
        assert!(gap(&bare("./check"), output).is_some(), "{output}");
    }
}

#[test]
fn a_command_neither_repeats_tests_nor_skips_those_that_have_passed() {
    for (line, start) in [
        ("./gradlew build", "./gradlew build --rerun-tasks"),
        ("ctest --repeat until-pass:2 -Q", "ctest -Q --output-junit"),
        ("ctest --repeat=after-timeout:2", "ctest --output-junit"),
        ("ctest --repeat until-fail:2", "ctest --repeat until-fail:2 --output-junit"),
        ("gotestsum --rerun-fails -- -race", "gotestsum --rerun-fails --junitfile"),
    ] {
        let text = bare(line).parts()[0].command().text.split_whitespace().collect::<Vec<_>>().join(" ");
        assert!(text.starts_with(start), "{text}");
    }
}

#[test]
fn a_case_fails_if_its_runner_exits_early_or_reports_a_failure() {
    let command = Command { text: "go test".to_owned(), line: 1, env: [].into(), service: None };
    let mut suite = Suite { cases: vec![("a".to_owned(), command)], ..Suite::default() };
    suite.prepare(Path::new("."), Path::new(".")).unwrap();
    for (output, has_failed) in [
        ("=== RUN   TestA\n--- PASS: TestA (0s)\nPASS\nok  \texample\t0.1s\n", false),
        ("=== RUN   TestA\nok  \texample\t0.1s\n", true),
        ("=== RUN   TestA\n--- FAIL: TestA (0s)\nFAIL\nok  \texample\t0.1s\n", true),
    ] {
        let mut progress = Progress::default();
        run(&suite, &mut progress, output, 0);
        assert_eq!(progress.failure().is_some(), has_failed, "{output}");
    }
}

#[test]
fn a_name_stands_for_all_its_parameters() {
    let named = |name: &str| prepared("./check", Suite { chosen: vec![name.to_owned()], ..Suite::default() });
    let output = "1..3\nok 1 a[1] # SKIP\nok 2 a[2]\nnot ok 3 ab\n";
    assert_eq!(gap(&named("a"), output), None);
    assert!(gap(&named("a[1]"), output).is_some());
}

#[test]
fn only_a_plain_suite_gets_another_order() {
    let line = |suite: &Suite, tests: &[String]| {
        suite.arranged(Some(7), tests).map_or_default(|it| it.parts()[0].command().text.clone())
    };
    let chosen = ["TestA".to_owned()];
    let go = "true && go test";
    assert!(line(&bare(go), &chosen).ends_with("go test -v -count=1 -test.run '^(TestA)$' -test.shuffle=7"));
    assert!(line(&bare("true && go test -shuffle=3"), &[]).ends_with("-count=1"));
    assert!(line(&bare("ctest"), &[]).contains(" --schedule-random"));
    assert!(line(&bare("mvn test"), &[]).ends_with("-Dsurefire.runOrder.random.seed=7"));
    assert!(!bare("mvn test").parts()[0].command().text.contains("andom"));
    for settings in [Suite::default(), Suite { is_bare: true, is_graded: true, ..Suite::default() }] {
        assert_eq!(line(&prepared(go, settings), &chosen), "");
    }
}

#[test]
fn a_test_of_ctest_that_hangs_is_named() {
    let output = "    Start 1: a\n1/2 Test #1: a ....   Passed    0.00 sec\n    Start 2: b\n";
    let mut progress = Progress::default();
    run(&bare("ctest"), &mut progress, output, 1);
    assert!(progress.failure().unwrap().text.starts_with("The test b has failed."));
}

#[test]
fn a_test_of_java_that_hangs_is_named_by_its_stack_but_a_fixture_is_not() {
    let failure = |caller: &str| {
        let calls = ["shop.Cart.lock", "shop.CartTest.adds", "java.lang.reflect.Method.invoke"];
        let invoker = "org.junit.runners.model.FrameworkMethod$1.runReflectiveCall";
        let stack = calls.into_iter().chain([invoker, caller]).map(str::to_owned).collect();
        let (suite, ending) = (bare("mvn test"), Ending { stacks: vec![stack], ..Ending::default() });
        let (reading, _) = suite.parts()[0].read(&suite, &Printed(""), &ending).unwrap();
        failed_tests(&reading.tests).next().map(|test| test.name.clone())
    };
    let statement = |name| format!("org.junit.internal.runners.statements.{name}.evaluate");
    assert_eq!(failure(&statement("InvokeMethod")).as_deref(), Some("shop.CartTest.adds"));
    assert_eq!(failure(&statement("RunBefores")), None);
}

#[test]
fn a_variable_of_the_line_keeps_the_reporter() {
    for (line, expected) in [
        ("RUBYOPT=-w rspec", "RUBYOPT=-r/tmp/.ovid-suite/reporter.rb\\ -w rspec"),
        ("env 'RUBYOPT=-w' rspec", "env 'RUBYOPT=-r/tmp/.ovid-suite/reporter.rb -w' rspec"),
        ("sh -c 'RUBYOPT=-w rspec'", "sh -c 'RUBYOPT=-r/tmp/.ovid-suite/reporter.rb\\ -w rspec'"),
        ("MY_RUBYOPT=-w rspec", "MY_RUBYOPT=-w rspec"),
    ] {
        assert!(bare(line).parts()[0].command().text.ends_with(expected), "{line}");
    }
}
