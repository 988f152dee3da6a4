//! Runs a program in virtual time until it exits or waits for input, and prints its output with timestamps.
//! This shows how a runtime behaves under the stepper: `cargo run --example step -- SEED PROGRAM ARGUMENT...`

use std::error::Error;

use ovid_stepper::{Program, Stepper};

fn main() -> Result<(), Box<dyn Error>> {
    let mut words = std::env::args().skip(1);
    let (Some(seed), Some(path)) = (words.next(), words.next()) else {
        return Err("usage: step SEED PROGRAM ARGUMENT...".into());
    };
    let folder = tempfile::tempdir()?;
    let mut program = Program::new(path, folder.path(), seed.parse()?);
    program.arguments = words.map(Into::into).collect();
    ovid_stepper::pin_thread(0);
    let mut stepper = Stepper::start(&program, ovid_stepper::Files::new(&std::env::temp_dir())?, None)?;
    let mut next = Some(0);
    while let Some(now_ns) = next {
        let step = stepper.step(now_ns)?;
        for output in &step.output {
            println!("{:>15} ns  {}", output.at_ns, String::from_utf8_lossy(&output.bytes).trim_end());
        }
        step.exit.inspect(|status| println!("{status}"));
        next = step.deadline_ns;
    }
    for notice in stepper.notices() {
        println!("The program {notice}.");
    }
    Ok(())
}
