//! Lists the files that are embedded for `ovid master`, `ovid grade`, `ovid lab` and `ovid test`;
//! `src/main.rs` includes the list, and `src/bin/ovid-student.rs` the part that students may have.
//! It also lists the source that `ovid new` copies into a builder's crate.
//!
//! The first list only has to be renewed when a file is added or removed. The compiler tracks the contents of
//! the files, so a change in Python does not rebuild the library. In the release profile the folders are
//! tracked, too; in the others a test fails when `touch build.rs` is needed. The folders of the source are
//! always tracked, because a change in them rebuilds the library anyway.

use std::fmt::Write as _;
use std::fs;
use std::path::{Path, PathBuf};

/// The folders, with the file name endings to include. Scripts without an ending begin with `#!`.
const FOLDERS: [(&str, &[&str]); 13] = [
    ("grading", &[".py", ".js", ".css"]),
    ("master", &[".py", "build", "process", "stopall"]),
    ("tests/chatroom", &[".input", ".output"]),
    ("labs", &[""]),
    // The grader recognises copies of these solutions too.
    ("examples/submissions/correct", &[".py"]),
    ("tests/python/solutions", &[""]),
    ("examples/systems", &[".toml", ".py"]),
    ("examples/starters/go", &[""]),
    ("examples/starters/helpers", &[""]),
    ("examples/starters/java", &[""]),
    ("examples/starters/labs", &[""]),
    ("examples/starters/python", &[""]),
    ("examples/starters/rust", &[""]),
];
/// The text of the lab for students.
const FILE: &str = "docs/lab/chatroom.md";
/// The crates that the features `service` and `s3` need.
const CRATES: [&str; 14] = [
    "base/agent",
    "base/checkers",
    "base/sorted",
    "base/trace",
    "services/grid",
    "services/log",
    "services/overlay",
    "services/server",
    "services/service",
    "services/sim",
    "services/store",
    "services/testbed",
    "tester/engine",
    "tester/stepper",
];

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    if std::env::var_os("CARGO_FEATURE_TESTER").is_none() {
        return;
    }
    let root = PathBuf::from(variable("CARGO_MANIFEST_DIR"));
    let mut found = vec![FILE.to_owned()];
    let is_release = variable("PROFILE") == "release";
    for (folder, ends) in FOLDERS {
        if is_release {
            println!("cargo::rerun-if-changed={folder}");
        }
        list(&root, folder, ends, &mut found);
    }
    let public = found.iter().filter(|path| is_for_students(&root, path)).cloned().collect();
    write_list(&root, public, "student.rs");
    write_list(&root, found, "course.rs");
    if std::env::var_os("CARGO_FEATURE_FULL").is_some() {
        write_list(&root, source(&root), "source.rs");
    }
}

/// A file is for students only if a rule here names it, so a lab's new files stay private.
fn is_for_students(root: &Path, path: &str) -> bool {
    match path.split('/').collect::<Vec<_>>()[..] {
        ["labs", lab, ..] if has_hidden_tests(&root.join("labs").join(lab)) => false,
        ["labs", _, name] if name.starts_with("model") => Path::new(name).extension() == Some("py".as_ref()),
        ["grading" | "master" | "docs", ..]
        | ["tests", "chatroom", _]
        | ["examples", "starters" | "systems", ..]
        | ["labs", _, "README.md" | "lab.json" | "challenges.json" | "system.toml" | "faults.toml"]
        | ["labs", _, "tests" | "starters", ..] => true,
        _ => false,
    }
}

/// Students need no part of such a lab, because its handout has all that they may see.
fn has_hidden_tests(lab: &Path) -> bool {
    if lab.join("hidden").exists() {
        return true;
    }
    ["lab.json", "tests/points.json", "tests/points.toml"].iter().any(|name| {
        // Without its NUL bytes, UTF-16 reads like UTF-8.
        let text = String::from_utf8_lossy(&fs::read(lab.join(name)).unwrap_or_default()).replace('\0', "");
        text.contains("visibility")
    })
}

/// The files of the reduced build, without its tests.
fn source(root: &Path) -> Vec<String> {
    // `cargo package` leaves out the other members of the workspace.
    if !root.join("crates").exists() {
        return Vec::new();
    }
    let mut found = ["Cargo.toml", "LICENSE", "crates/tester/stepper/build.rs"].map(str::to_owned).to_vec();
    found.extend(CRATES.map(|name| format!("crates/{name}/Cargo.toml")));
    for folder in CRATES.map(|name| format!("crates/{name}/src")).into_iter().chain(["src".to_owned()]) {
        println!("cargo::rerun-if-changed={folder}");
        list(root, &folder, &[".rs", ".js", ".css", ".html", ".tsv", ".py"], &mut found);
    }
    found.retain(|path| !path.ends_with("/tests.rs") && !path.contains("/tests/"));
    found
}

fn write_list(root: &Path, mut found: Vec<String>, file: &str) {
    found.sort();
    let mut code = String::from("&[\n");
    for name in found {
        let path = root.join(&name).display().to_string();
        writeln!(code, "    ({name:?}, include_bytes!({path:?})), // if it is gone: touch build.rs")
            .expect("a string takes it");
    }
    code += "]\n";
    fs::write(Path::new(&variable("OUT_DIR")).join(file), code).expect("cargo has made this folder");
}

/// Adds the files below `folder`, except for build products, which are named in a starter's `.gitignore`.
fn list(root: &Path, folder: &str, ends: &[&str], found: &mut Vec<String>) {
    let ignored = fs::read_to_string(root.join(folder).join(".gitignore")).unwrap_or_default();
    let is_ignored = |name: &str| ignored.lines().any(|line| line.trim_matches('/') == name);
    let entries = fs::read_dir(root.join(folder)).unwrap_or_else(|error| panic!("{folder}: {error}"));
    for entry in entries {
        let entry = entry.unwrap_or_else(|error| panic!("{folder}: {error}"));
        let name = entry.file_name().into_string().expect("this project's names are UTF-8");
        let path = format!("{folder}/{name}");
        if is_ignored(&name) {
            continue;
        }
        if entry.path().is_dir() {
            // `ovid test` saves its failures beside an example that is run in the checkout.
            if !name.starts_with(['.', '_']) && name != "ovid-regressions" {
                list(root, &path, ends, found);
            }
        } else if ends.iter().any(|end| name.ends_with(end)) {
            found.push(path);
        }
    }
}

fn variable(name: &str) -> String {
    std::env::var(name).unwrap_or_else(|_| panic!("cargo sets {name}"))
}
