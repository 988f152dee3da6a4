//! The `ovid` command for students, which has neither the labs' solutions nor hidden tests.

/// The files that students may have, embedded by `build.rs`.
const FILES: &[(&str, &[u8])] = include!(concat!(env!("OUT_DIR"), "/student.rs"));

fn main() -> std::process::ExitCode {
    ovid::cli::run_for_students(FILES)
}
