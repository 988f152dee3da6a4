//! The `ovid` command for students, which has neither the labs' solutions nor hidden tests.

fn main() -> std::process::ExitCode {
    ovid::cli::run_for_students(include!(concat!(env!("OUT_DIR"), "/student.rs")))
}
