//! Chooses the one line of a failed test's message that says the most.

use crate::go_crash;

/// Go and Rust announce a panic, and other languages name an exception. Otherwise a test says last why it
/// fails.
pub(crate) fn of(message: &str) -> &str {
    let lines = || message.lines();
    let of_rust = || lines().skip_while(|line| !line.contains(" panicked at ")).nth(1);
    let found = lines().find(|line| go_crash::is_reason(line)).or_else(of_rust);
    found
        .or_else(|| lines().rfind(|line| names_exception(line)))
        .or(lines().next_back())
        .unwrap_or_default()
        .trim()
}

/// pytest puts `E` in front of such a line.
fn names_exception(line: &str) -> bool {
    let line = line.strip_prefix("E ").map_or(line, str::trim_start);
    let name = line.split([':', ' ']).next().unwrap_or_default();
    ["Error", "Exception"].iter().any(|ending| name.len() > ending.len() && name.ends_with(ending))
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_headline_is_the_reason_in_each_language() {
        for (before, headline, after) in [
            ("Test: election ...\n", "config.go:9: two leaders", ""),
            ("exit status 2\n", "panic: boom", "\ngoroutine 7 [running]:\nraft.apply()"),
            ("thread 'a' (7) panicked at src/lib.rs:3:5:\n", "assertion failed: x", "\nnote: run with ..."),
            ("KeyError: 1\nTraceback:\n", "AssertionError: Lists differ", "\n- []\n+ ['order']"),
            ("def test():\n", "E   ValueError", "\ntest.py:3: in test"),
            ("", "java.lang.IllegalStateException: closed", "\n\tat Pool.take(Pool.java:3)"),
            ("", "", ""),
        ] {
            assert_eq!(super::of(&format!("{before}{headline}{after}")), headline);
        }
    }
}
