//! Tests what all commands share: help, tips for guessed commands, default files and closed pipes.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::process::Stdio;

use crate::support::{Run, ovid, temp_dir};

#[test]
fn the_help_groups_the_commands_and_shows_where_to_start() {
    for arguments in [&["--help"][..], &["-h"], &["help"], &[]] {
        let help = ovid(arguments).run().to_string();
        for part in ["Start here:\n  ovid lab init", "Students and teachers:\n  lab ", "\n  gossip "] {
            assert!(help.contains(part), "{arguments:?}: {help}");
        }
    }
}

#[test]
fn help_and_man_pages_list_every_flag_of_the_scripts() {
    let folder = temp_dir();
    ovid(&["man", "."]).current_dir(folder.path()).run().ok();
    for command in ["grade", "master"] {
        let own = ovid(&[command, "--help"]).env("XDG_CACHE_HOME", folder.path()).run().ok();
        let flags: Vec<&str> = own
            .lines()
            .filter(|line| line.starts_with("  --"))
            .filter_map(|line| line.split_whitespace().next())
            .collect();
        assert!(flags.len() > 10, "{own}");
        let help = ovid(&["help", command]).run().ok();
        let page = fs::read_to_string(folder.path().join(format!("ovid-{command}.1"))).expect("a man page");
        for flag in flags {
            assert!(help.contains(flag), "{flag}: {help}");
            assert!(page.contains(&flag.replace('-', "\\-")), "{flag}: {page}");
        }
    }
}

#[test]
fn a_guess_points_to_the_right_command() {
    for (line, tip) in [
        ("demo", "ovid chat demo"),
        ("init", "ovid lab init"),
        ("version", "ovid --version"),
        ("sim", "ovid sim list"),
        ("sim Paxos", "did you mean paxos?"),
        ("sim raft --nodes 3", "--servers COUNT"),
        ("sim raft --explore", "--explore supports bayou, commit, paxos, two-phase"),
    ] {
        ovid(&line.split(' ').collect::<Vec<_>>()).run().fails(2, &[tip]);
    }
}

#[test]
fn aliases_reach_their_commands() {
    for (line, part) in [
        ("gossip agent --help", "--event-handler"),
        ("herd serve --help", "--follow"),
        ("sim chat --steps 1", "messenger"),
        ("sim gossip --steps 1", "`ovid sim gossip-daemon` tests the daemon"),
    ] {
        let finished = ovid(&line.split(' ').collect::<Vec<_>>()).run();
        assert!(finished.is_ok() && finished.to_string().contains(part), "{line}: {finished}");
    }
}

#[test]
fn the_list_of_scenarios_is_json_on_request() {
    assert_eq!(ovid(&["sim", "list", "--json"]).run().json()[0]["name"], "bayou");
}

#[test]
fn status_fails_if_no_box_has_a_control_port() {
    let folder = temp_dir();
    let configuration = r#"{
        "store": {"type": "dummy", "box": "127.0.0.1:4000"},
        "host": {"type": "box", "box": "127.0.0.1:4000", "attrs": {"control": false}}
    }"#;
    fs::write(folder.path().join("grid.json"), configuration).expect("written");
    let status = ovid(&["grid", "status"]).current_dir(folder.path()).run();
    assert!(status.code == Some(1) && status.stdout.contains("has no control port"), "{status:?}");
}

#[test]
fn the_short_help_has_the_common_flags_and_the_long_help_has_all() {
    let cache = temp_dir();
    for (command, common, rare) in [
        ("test", "--seeds", "--only-faults"),
        ("maelstrom test", "--virtual-time", "--holds"),
        ("grade", "--class", "--late-penalty"),
        ("master", "--trace", "--history"),
        ("server", "--peer", "--arwl"),
        ("gossip serve", "--join", "--superuser"),
        ("sim", "--explore", "--arwl"),
    ] {
        let [short, long] = ["-h", "--help"].map(|flag| {
            let words: Vec<&str> = command.split(' ').chain([flag]).collect();
            ovid(&words).env("XDG_CACHE_HOME", cache.path()).run().ok()
        });
        assert!(short.contains(common) && !short.contains(rare), "{short}");
        assert!(long.contains(common) && long.contains(rare), "{long}");
        let flags = short.lines().filter(|line| line.starts_with("  -") || line.starts_with("      --"));
        assert!(flags.count() <= 16, "{short}");
    }
}

#[test]
fn chat_init_writes_a_private_file_with_a_new_secret_and_replaces_nothing() {
    let folder = temp_dir();
    let run = |arguments: &[&str]| ovid(arguments).current_dir(folder.path()).run();
    let read = |name: &str| fs::read_to_string(folder.path().join(name)).expect("a nodes file");
    run(&["chat", "init"]).ok();
    assert!(run(&["chat", "init", "other.conf"]).ok().contains("serve --nodes other.conf --id 3"));
    let first = read("nodes.conf");
    assert_ne!(first, read("other.conf"));
    assert!(first.contains(r#""invitation", "passwordLengthMin": 8, "groupInvitations": true"#), "{first}");
    let mode = fs::metadata(folder.path().join("nodes.conf")).expect("it exists").permissions().mode();
    assert_eq!(mode & 0o077, 0);
    run(&["chat", "init"]).fails(2, &["nodes.conf already exists"]);
    assert_eq!(first, read("nodes.conf"));
    run(&["chat", "serve", "--id", "4"]).fails(2, &["1, 2, 3"]);
}

#[test]
fn a_mistake_in_the_chats_account_settings_is_reported_once_with_its_line() {
    let folder = temp_dir();
    let run = |arguments: &[&str]| ovid(arguments).current_dir(folder.path()).run();
    run(&["chat", "init"]).ok();
    let path = folder.path().join("nodes.conf");
    let text = fs::read_to_string(&path).expect("a nodes file");
    fs::write(&path, text.replace(r#"Min": 8"#, r#"Min": "8""#)).expect("a nodes file");
    for command in [&["chat", "serve", "--id", "1"][..], &["chat", "status"], &["chat", "admin", "users"]] {
        let error = run(command);
        error.fails(2, &["nodes.conf:5:", "accounts.passwordLengthMin: invalid type"]);
        assert_eq!(error.stderr.matches("invalid type").count(), 1, "{error}");
    }
}

#[test]
fn a_closed_pipe_ends_a_command_quietly() {
    let folder = temp_dir();
    for (line, codes) in [
        ("--help", &[0][..]),
        ("lab list", &[0]),
        ("cert --out tls", &[0]),
        ("grid init", &[0]),
        ("grid check", &[0]),
        ("completions bash", &[0]),
        // A process that another test is spawning can briefly hold the pipe open, and then the write
        // succeeds.
        ("sim list", &[141, 0]),
        ("sim paxos --steps 5", &[141, 0]),
    ] {
        let closed = || std::io::pipe().expect("a pipe").1;
        let mut command = ovid(&line.split(' ').collect::<Vec<_>>());
        let finished =
            command.current_dir(folder.path()).stdout(closed()).stderr(Stdio::piped()).start().finish();
        assert!(codes.iter().any(|code| finished.code == Some(*code)), "{line}: {finished:?}");
        assert_eq!(finished.stderr, "", "{line}");
    }
    let closed = std::io::pipe().expect("a pipe").1;
    assert_eq!(ovid(&["sim", "nothing"]).stderr(closed).start().finish().code, Some(2));
}

#[test]
#[cfg(target_os = "linux")]
fn help_that_cannot_be_written_is_an_error() {
    for arguments in [&["--help"][..], &["--version"], &["help", "grid"]] {
        let full = fs::File::options().write(true).open("/dev/full").expect("the device");
        let finished = ovid(arguments).stdout(full).stderr(Stdio::piped()).start().finish();
        assert_eq!(finished.code, Some(2), "{finished:?}");
        assert!(finished.stderr.contains("cannot write to standard output"), "{finished:?}");
    }
}
