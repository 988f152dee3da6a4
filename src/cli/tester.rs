//! The commands for testing and grading, which the program for students has too.

use std::process::ExitCode;

use clap::Subcommand;
use ovid_course::{CourseCommand, File};

#[derive(Debug, Subcommand)]
#[command(defer = true)]
pub(super) enum Command {
    #[command(flatten)]
    Course(CourseCommand),
    /// Test a Gossip Glomers (Maelstrom) node, without a JVM.
    #[command(subcommand)]
    Maelstrom(ovid_maelstrom::cli::MaelstromCommand),
    /// Test any distributed system in virtual time, with fault injection.
    ///
    /// The exit status is 0 if all seeds are valid, 1 at a failure, and 2 if the test could not decide or
    /// could not run.
    Test(Box<ovid_systems::SystemArgs>),
}

/// `files` has the scripts, tests and starter code of a course.
pub(super) fn run(command: Command, files: &'static [File]) -> anyhow::Result<ExitCode> {
    match command {
        Command::Course(command) => command.run(files),
        Command::Maelstrom(command) => ovid_maelstrom::cli::run(&command, ovid_server::pages::serve),
        Command::Test(args) => ovid_systems::test(&args, files),
    }
}
