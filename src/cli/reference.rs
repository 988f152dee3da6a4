//! Generates `docs/reference.md`, which holds the help of every command. A test fails if that page is stale.

use std::fmt::Write as _;
use std::fs;
use std::path::Path;

use clap::Command;

use super::guide::documented;

const WIDTH: usize = 100;
const WRITE: &str = "OVID_WRITE_REFERENCE";
const HEAD: &str = "# Commands and flags

The output of `--help` for every command. `cargo test --lib reference` checks this page, and `OVID_WRITE_REFERENCE=1 cargo test --lib reference` writes it.
";

fn page() -> String {
    let mut root = documented().term_width(WIDTH);
    root.build();
    let mut page = HEAD.to_owned();
    add(&mut root, "ovid", &mut page);
    page
}

fn add(command: &mut Command, name: &str, page: &mut String) {
    let help = command.render_long_help().to_string();
    let lines: Vec<&str> = help.lines().map(str::trim_end).collect();
    write!(page, "\n## `{name}`\n\n```text\n{}\n```\n", lines.join("\n").trim_end())
        .expect("writing to a string cannot fail");
    for inner in command.get_subcommands_mut() {
        if inner.get_name() != "help" && !inner.is_hide_set() {
            let name = format!("{name} {}", inner.get_name());
            add(inner, &name, page);
        }
    }
}

#[test]
fn the_reference_is_what_the_program_prints() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("docs/reference.md");
    let page = page();
    if std::env::var_os(WRITE).is_some() {
        fs::write(&path, &page).expect("the page can be written");
    }
    let written = fs::read_to_string(&path).unwrap_or_default();
    let stale = page.lines().zip(written.lines().chain(std::iter::repeat(""))).find(|(new, old)| new != old);
    assert!(
        page == written,
        "docs/reference.md is stale ({stale:?}): regenerate it with {WRITE}=1 cargo test --lib reference"
    );
}
