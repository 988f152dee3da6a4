//! The text of /proc/cpuinfo. It has the machine's values for what a program can also learn from `cpuid` or
//! its auxiliary vector, and invented ones for the rest.

use std::fs::File;
use std::io::{BufRead as _, BufReader};
use std::sync::LazyLock;

use super::arch;
use crate::CPUS;

/// The paragraph about one CPU, with `#` in place of its number.
pub(super) static PARAGRAPH: LazyLock<String> = LazyLock::new(|| {
    // The whole file is slow to read on a large machine.
    let lines = File::open("/proc/cpuinfo").into_iter().flat_map(|file| BufReader::new(file).lines());
    let real: Vec<_> = lines.map_while(Result::ok).take_while(|line| !line.is_empty()).collect();
    let fill = |line: &str| {
        let Some(label) = line.strip_suffix(": ?") else {
            return Some(line.replace('*', &CPUS.to_string()) + "\n");
        };
        let (_, value) =
            real.iter().filter_map(|it| it.split_once(':')).find(|it| it.0.trim() == label.trim())?;
        let is_list = matches!(label.trim(), "flags" | "Features");
        let words: Vec<_> =
            value.split_whitespace().filter(|it| !is_list || arch::shows_feature(it)).collect();
        Some(format!("{label}: {}\n", words.join(" ")))
    };
    arch::CPU_INFO.lines().filter_map(fill).collect::<String>() + "\n"
});
