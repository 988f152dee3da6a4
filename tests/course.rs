//! Tests the commands for a course, which have to work in an empty folder, without a checkout.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::process::Command;

use tempfile::TempDir;

use crate::support::grid::with_master_ports;
use crate::support::{Finished, Run, free_ports, ovid, replace_file, root, skip};

/// The files that `src/main.rs` includes.
const FILES: &[(&str, &[u8])] = include!(concat!(env!("OUT_DIR"), "/course.rs"));

/// A scratch folder that contains a home folder. It is accessible to the accounts under which the grader runs
/// submissions.
struct Scratch {
    folder: TempDir,
}

impl Scratch {
    fn new() -> Self {
        Self { folder: tempfile::Builder::new().prefix("ovid-course-").tempdir().expect("a scratch folder") }
    }

    fn path(&self) -> &Path {
        self.folder.path()
    }

    fn command(&self, folder: &str, arguments: &[&str]) -> Command {
        self.in_folder(folder, ovid(arguments))
    }

    fn in_folder(&self, folder: &str, mut command: Command) -> Command {
        for name in ["OVID_BIN", "OVID_RUN_DIR", "XDG_CACHE_HOME", "XDG_STATE_HOME"] {
            command.env_remove(name);
        }
        command.env("HOME", self.path().join("home")).current_dir(self.path().join(folder));
        command
    }

    /// Runs a command that has to succeed, and returns its output.
    fn run(&self, folder: &str, arguments: &[&str]) -> String {
        self.command(folder, arguments).run().ok()
    }

    /// Runs a command that has to fail with status 2 and an error that contains `parts`.
    #[track_caller]
    fn refuses(&self, arguments: &[&str], parts: &[&str]) {
        self.command("", arguments).run().fails(2, parts);
    }
}

#[test]
fn the_program_has_the_files_of_the_checkout() {
    if !root().join(".git").exists() {
        return skip("this is not a git checkout, so there is no index to compare with");
    }
    let listed = Command::new("git")
        .args([
            "ls-files",
            "grading/*.py",
            "grading/*.js",
            "grading/*.css",
            "master",
            "tests/chatroom",
            "labs",
            "examples/starters/*/*",
            "examples/submissions/correct/*.py",
            "tests/python/solutions",
            "examples/systems",
            "docs/lab/chatroom.md",
        ])
        .current_dir(root())
        .run()
        .ok();
    let others = ["tests/chatroom/README.md", "tests/chatroom/generate.py"];
    let listed: BTreeSet<&str> = listed.lines().filter(|name| !others.contains(name)).collect();
    let brought: BTreeSet<&str> = FILES.iter().map(|(name, _)| *name).collect();
    assert_eq!(
        brought, listed,
        "files have come or gone since build.rs ran, or are not in git: touch build.rs"
    );
}

#[test]
fn the_program_for_students_grades_but_has_no_solutions() {
    let _ports = crate::support::lock_lab_ports();
    let (scratch, program) = (Scratch::new(), env!("CARGO_BIN_EXE_ovid-student"));
    let run = |arguments: &[&str]| scratch.in_folder("", Command::new(program)).args(arguments).run();
    run(&["lab", "init", "mine"]).ok();
    assert!(run(&["grade", "mine", "-k", "alive-single"]).ok().contains("1 of 1 correct"));
    let teacher = Scratch::new();
    for lab in ["chatroom", "commit", "paxos", "raft", "chain", "bayou", "glomers", "shards"] {
        let list = ["grade", "--lab", lab, "--list"];
        assert_eq!(run(&list).ok(), teacher.run("", &list));
    }
    assert!(run(&["test", "--init", "system/system.toml"]).ok().contains("server.py"));
    fs::write(scratch.path().join("system/cases.toml"), "test.cases.trivial = 'true'").expect("written");
    if cfg!(target_os = "linux") {
        assert!(run(&["test", "system/cases.toml"]).ok().contains("Tests: 1 passed"));
    }
    run(&["server", "0", "1", "10000"]).fails(2, &["ovid for students has no command `server`"]);
    run(&["lab", "init", "copy", "--lab", "raft", "--whole"]).fails(2, &["has no solution of raft"]);
    run(&["lab", "check", "chatroom"]).fails(2, &["has no solution of chatroom"]);

    // The longest line of each solution, the compiled solutions, and the source that `ovid new` copies.
    let is_private = |path: &str| {
        ["/solution", "/reference/", "/variants/", "/wrong/", "/correct/"]
            .iter()
            .any(|part| path.contains(part))
    };
    let private = FILES.iter().filter(|(path, _)| is_private(path) && !path.ends_with("stopall"));
    let longest = |bytes: &'static [u8]| bytes.split(|&byte| byte == b'\n').max_by_key(|line| line.len());
    let public: Vec<_> =
        FILES.iter().filter(|(path, _)| !is_private(path)).map(|(_, bytes)| *bytes).collect();
    let public = String::from_utf8_lossy(&public.concat()).into_owned();
    let lines = private.filter_map(|(_, bytes)| str::from_utf8(longest(bytes)?).ok());
    let mut secrets: Vec<&str> = lines.filter(|line| !public.contains(line)).collect();
    secrets.extend([
        "crates/services/server/src/chatroom",
        "crates/services/labs/src/paxos",
        "crates/services/labs/src/bayou",
    ]);
    fs::write(scratch.path().join("secrets"), secrets.join("\n")).expect("written");
    let search = |paths: &[&str]| {
        scratch
            .in_folder("", Command::new("grep"))
            .env("LC_ALL", "C")
            .args(["-rlFf", "secrets"])
            .args(paths)
            .run()
            .stdout
    };
    assert_ne!(search(&[env!("CARGO_BIN_EXE_ovid")]), "");
    assert!(scratch.path().join("home/.cache/ovid").is_dir());
    assert_eq!(search(&[program, "home/.cache"]), "");
}

#[test]
fn the_starter_code_of_a_lab_passes_a_test() {
    let _ports = crate::support::lock_lab_ports();
    let scratch = Scratch::new();
    let next = scratch.run("", &["lab", "init", "mine", "--language", "python"]);
    assert!(next.contains("cd mine\n"), "{next}");
    for name in ["ASSIGNMENT.md", "build", "process", "stopall", "tests/story.input", "tests/story.output"] {
        assert!(scratch.path().join("mine").join(name).is_file(), "{name}");
    }
    let (_, master_base) = free_ports(3);
    for name in ["alive-single", "alive-three"] {
        let script = scratch.path().join(format!("mine/tests/{name}.input"));
        replace_file(
            &script,
            &with_master_ports(&fs::read_to_string(&script).expect("a script"), master_base),
        );
    }
    let table = scratch.run("mine", &["grade", "-k", "alive-single"]);
    assert!(table.contains("1 of 1 correct"), "{table}");
    // A failed test is explained, with the command that repeats it in this folder.
    let Finished { code, stdout: wrong, .. } =
        scratch.command("mine", &["grade", "-k", "alive-three", "--one-pace"]).run();
    assert_eq!(code, Some(1), "{wrong}");
    assert!(
        wrong
            .contains(": ovid grade --submission . --tests tests --one-pace --seed 1 -k alive-three --hash "),
        "{wrong}"
    );
}

#[test]
fn every_lab_can_be_initialised_and_copied() {
    let scratch = Scratch::new();
    let list = scratch.run("", &["lab", "list"]);
    let names: Vec<&str> = list.lines().filter_map(|line| line.split_whitespace().next()).collect();
    assert!(names.contains(&"chatroom") && names.contains(&"paxos"), "{list}");
    // If the folder is named after a lab, that lab is selected.
    let next = scratch.run("", &["lab", "init", "paxos"]);
    assert!(next.contains("\n  ovid grade  "), "{next}");
    assert_eq!(
        scratch.run("paxos", &["grade", "--list"]),
        scratch.run("", &["grade", "--lab", "paxos", "--list"])
    );
    let assignment = fs::read_to_string(scratch.path().join("paxos/ASSIGNMENT.md")).expect("an assignment");
    assert!(assignment.contains("Paxos"), "{assignment}");
    assert!(!scratch.path().join("paxos/solution").exists(), "students get no solution");
    for name in names.iter().filter(|name| **name != "chatroom") {
        let copy = format!("my-{name}");
        scratch.run("", &["lab", "init", &copy, "--lab", name, "--whole"]);
        assert!(scratch.path().join(&copy).join("solution").is_dir(), "{name}");
        let handout = format!("{name}-handout");
        scratch.run("", &["lab", "init", &handout, "--lab", &copy]);
        let tests = |folder: &str, arguments: &[&str]| -> BTreeSet<String> {
            scratch.run(folder, arguments).lines().map(str::to_owned).collect()
        };
        assert_eq!(tests(&handout, &["grade", "--list"]), tests("", &["grade", "--lab", name, "--list"]));
    }
    scratch.refuses(&["lab", "init", "x", "--lab", "paxis"], &["--lab paxis: there is no such lab"]);
    scratch.refuses(&["lab", "init", "x", "--lab", "glomers-3b"], &["so use --lab glomers"]);
}

#[test]
fn a_new_lab_overwrites_no_files() {
    let scratch = Scratch::new();
    fs::create_dir(scratch.path().join("mine")).expect("a folder");
    fs::write(scratch.path().join("mine/build"), "precious").expect("written");
    scratch.refuses(
        &["lab", "init", "mine", "--language", "java"],
        &["mine/build exists already, and nothing was written"],
    );
    assert_eq!(fs::read_dir(scratch.path().join("mine")).expect("a folder").count(), 1);
}

#[test]
fn the_printed_next_steps_are_valid_shell_commands() {
    let scratch = Scratch::new();
    let next = scratch.run("", &["lab", "init", "mein läb", "--language", "go"]);
    assert!(next.contains("\n  cd 'mein läb'\n"), "{next}");
    if cfg!(feature = "full") {
        let next = scratch.run("", &["grid", "init", "ein grid.json"]);
        assert!(next.contains("  ovid grid up 'ein grid.json' "), "{next}");
    }
}

#[test]
fn every_language_has_what_a_submission_needs() {
    let scratch = Scratch::new();
    for language in ["python", "go", "java", "rust"] {
        scratch.run("", &["lab", "init", language, "--language", language]);
        for name in ["build", "process", "stopall"] {
            let script = fs::read_to_string(scratch.path().join(language).join(name)).expect("a script");
            assert!(script.starts_with("#!/bin/sh\n"), "{language}/{name}");
        }
    }
}

#[test]
fn the_master_starts_servers_of_this_program() {
    let scratch = Scratch::new();
    let file = |path| {
        let (_, bytes) = FILES.iter().find(|(name, _)| *name == path).expect("a file");
        str::from_utf8(bytes).expect("UTF-8")
    };
    let (link_base, master_base) = free_ports(16);
    let script = with_master_ports(file("tests/chatroom/story.input"), master_base);
    fs::write(scratch.path().join("story"), script).expect("written");
    let mut master = scratch.command("", &["master", "story"]);
    master.env("OVID_SERVER_FLAGS", format!("--link-base {link_base}"));
    assert_eq!(master.run().ok(), file("tests/chatroom/story.output"));
    // The processes were recorded in the user's state folder, and have exited.
    assert!(scratch.path().join("home/.local/state/ovid/run").is_dir());
    assert_eq!(scratch.run("", &["killall", "--dry-run"]), "");
}

#[test]
fn the_scripts_use_the_names_of_the_commands_in_their_messages() {
    let scratch = Scratch::new();
    for name in ["master", "grade"] {
        assert!(scratch.run("", &[name, "--help"]).starts_with(&format!("usage: ovid {name} ")));
        scratch.refuses(&[name, "--nonsense"], &[&format!("ovid {name}: ")]);
    }
    scratch.refuses(&["grade"], &["there is no submission in this folder", "--submission DIR"]);
}

#[cfg(feature = "full")]
#[test]
fn example_configurations_are_valid() {
    let scratch = Scratch::new();
    for example in ["store", "replicated", "chat"] {
        let file = format!("{example}.json");
        let next = scratch.run("", &["grid", "init", &file, "--example", example]);
        let checked = scratch.run("", &["grid", "check", &file]);
        assert!(checked.contains(" boxes, "), "{checked}");
        // The output suggests an `ovid grid attach` command. The agent in that command has to exist.
        let attach =
            next.lines().find_map(|line| line.trim().strip_prefix("ovid grid attach ")).expect("a next step");
        let agent = attach.split_whitespace().nth(1).expect("an agent");
        assert!(checked.contains(&format!("  {agent} ")), "{agent}: {checked}");
    }
    scratch.refuses(&["grid", "init", "chat.json"], &["chat.json already exists"]);
}

#[cfg(feature = "full")]
#[test]
fn completions_and_manual_pages_cover_every_command() {
    let scratch = Scratch::new();
    for shell in ["bash", "zsh", "fish", "elvish", "powershell"] {
        let script = scratch.run("", &["completions", shell]);
        assert!(script.contains("ovid") && script.contains("attach"), "{shell}");
    }
    // Where a file is expected, the script offers nothing, so that bash completes file names.
    fs::write(scratch.path().join("script"), scratch.run("", &["completions", "bash"])).expect("written");
    let asked = "source ./script; COMP_WORDS=(ovid grid check ''); COMP_CWORD=3; _ovid_or_files ovid '' check; echo \"${COMPREPLY[@]}\"";
    let offered = Command::new("bash").args(["-c", asked]).current_dir(scratch.path()).run();
    assert_eq!((&*offered.stdout, &*offered.stderr), ("\n", ""));
    scratch.run("", &["man", "pages"]);
    let page = |name: &str| fs::read_to_string(scratch.path().join("pages").join(name)).expect("a page");
    assert!(page("ovid.1").contains("ovid\\-grid(1)"));
    assert!(page("ovid-grid-attach.1").contains("linger"));
}

#[test]
fn the_default_lab_is_named_when_the_folder_names_no_lab() {
    let said = Scratch::new().run("", &["lab", "init", "swim"]);
    assert!(said.starts_with("Wrote the default lab, chatroom.") && said.contains("paxos"), "{said}");
}
