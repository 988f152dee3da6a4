//! Generates `docs/reference.md`, which holds the help of every command. A test fails if that page is stale.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::fs;
use std::path::Path;

use clap::Command;

use super::guide::documented;

const ROOT: &str = "ovid";
const WIDTH: usize = 100;
const WRITE: &str = "OVID_WRITE_REFERENCE";
const HEAD: &str = "# Commands and flags

The output of `--help` for every command, without `-h`, `--help` and `--version`. A flag that several subcommands share is described at the first of them. `cargo test --lib reference` checks this page, and `OVID_WRITE_REFERENCE=1 cargo test --lib reference` writes it.
";

fn page() -> String {
    let mut root = documented().term_width(WIDTH);
    root.build();
    let mut page = Page { text: HEAD.to_owned(), described: BTreeMap::new() };
    page.add(&root, ROOT);
    page.text
}

/// The page so far, and the command under which each flag of the current family of commands is described.
struct Page {
    text: String,
    described: BTreeMap<String, String>,
}

impl Page {
    fn add(&mut self, command: &Command, name: &str) {
        let mut repeated: BTreeMap<String, Vec<String>> = BTreeMap::new();
        let mut shown = command.clone().mut_args(|flag| {
            let Some(long) = flag.get_long().filter(|_| !flag.is_hide_set()) else { return flag };
            if matches!(long, "help" | "version") {
                return flag.hide(true);
            }
            let meaning = format!(
                "{flag} {:?} {:?} {:?}",
                flag.get_long_help().or(flag.get_help()),
                flag.get_default_values(),
                flag.get_possible_values()
            );
            let first = self.described.entry(meaning).or_insert_with(|| name.to_owned());
            if first == name {
                return flag;
            }
            repeated.entry(first.clone()).or_default().push(format!("`--{long}`"));
            flag.hide(true)
        });
        let help = shown.render_long_help().to_string();
        let lines: Vec<&str> = help.lines().map(str::trim_end).collect();
        write!(self.text, "\n## `{name}`\n\n```text\n{}\n```\n", lines.join("\n").trim_end())
            .expect("writing to a string cannot fail");
        for (first, flags) in repeated {
            let anchor = first.replace(' ', "-");
            writeln!(self.text, "\nAs in [`{first}`](#{anchor}): {}.", flags.join(", "))
                .expect("writing to a string cannot fail");
        }
        for inner in command.get_subcommands().filter(|it| it.get_name() != "help" && !it.is_hide_set()) {
            if name == ROOT {
                self.described.clear();
            }
            self.add(inner, &format!("{name} {}", inner.get_name()));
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
