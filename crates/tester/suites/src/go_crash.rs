//! Finds why a Go program has crashed. The stacks of all its goroutines may follow, and would push that out
//! of the last lines that a message quotes.

use ovid_shell::excerpt;

use crate::output::Output;

/// From the reason to the end of the first goroutine's stack, if the program has crashed.
pub(crate) fn find(errors: &Output) -> Option<String> {
    let (mut lines, mut has_stack) = (Vec::new(), false);
    for line in errors.lines().skip_while(|line| !is_first_line(line)).take(LINES_MAX) {
        if has_stack && line.is_empty() {
            break;
        }
        has_stack |= line.starts_with("goroutine ");
        lines.push(line);
    }
    has_stack.then(|| excerpt(&lines.join("\n")))
}

/// Whether a line says why the runtime has ended a program.
pub(crate) fn is_reason(line: &str) -> bool {
    ["panic: ", "fatal error: "].iter().any(|it| line.starts_with(it))
}

/// A hang is no crash, and only all goroutines together explain it.
fn is_first_line(line: &str) -> bool {
    is_reason(line)
        && !["panic: test timed out", "fatal error: all goroutines"].iter().any(|it| line.starts_with(it))
}

/// The exit status after either.
pub(crate) const STATUS: i32 = 2;
const LINES_MAX: usize = 25;

#[cfg(test)]
mod tests {
    use super::find;

    #[test]
    fn a_crash_keeps_its_reason_and_only_its_own_goroutine() {
        let own = "panic: boom\n\ngoroutine 7 [running]:\nraft.apply()\n\t/src/raft.go:9 +0x1";
        let others = "\n\ngoroutine 8 [sleep]:\ntime.Sleep()".repeat(30);
        let crash = |text: String| find(&text.as_str().into());
        assert_eq!(crash(format!("a log\n{own}{others}")), Some(own.replace("\n\n", "\n")));
        assert_eq!(crash(format!("panic: test timed out after 10m0s{others}")), None);
        assert_eq!(crash("panic: only a log".to_owned()), None);
    }
}
