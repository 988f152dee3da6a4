use std::io;
use std::path::Path;

use ovid_shell::{Command, Ending};

use super::*;

struct Printed(&'static str);

impl Outputs for Printed {
    fn standard_output(&self) -> io::Result<String> {
        Ok(self.0.to_owned())
    }

    fn standard_error(&self) -> io::Result<String> {
        Ok(String::new())
    }

    fn suite_file(&self, _: &'static str) -> io::Result<String> {
        Ok(String::new())
    }

    fn xml_reports(&self, _: &Path) -> io::Result<Vec<String>> {
        Ok(Vec::new())
    }
}

/// A suite that is not compiled in advance, because its line has two commands.
fn suite() -> Suite {
    let text = "true && cargo test".to_owned();
    let command = Command { text, line: 1, env: [].into(), service: None };
    let mut suite = Suite { command: Some(command), ..Suite::default() };
    suite.prepare(Path::new("."), Path::new(".")).unwrap();
    suite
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
