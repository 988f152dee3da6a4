//! Tests servers of labs other than the chat room, using three-phase commit as the example.

use std::io::Read as _;

use crate::support::grid::TestGrid;
use crate::support::{Run, temp_dir, wait_until};

/// Starts connected servers of the `commit` lab, with their logs in `folder`.
fn servers(n: u16, folder: &tempfile::TempDir) -> TestGrid {
    let mut grid = TestGrid::new(n, &["--lab", "commit"]);
    grid.run_in(folder.path());
    (0..n).for_each(|id| grid.start(id));
    grid
}

#[test]
fn masters_speak_to_the_agent_of_a_lab() {
    let folder = temp_dir();
    let mut grid = servers(2, &folder);
    let mut master = grid.master(0);
    assert_eq!(master.answer(), "coordinator 0", "even if it was said before the master came");
    assert_eq!(master.ask("add song URL"), "ack commit");
    // The coordinator answers when it has sent its decision, which may not have arrived yet.
    let mut participant = grid.master(1);
    wait_until("the participant commits", || participant.ask("get song") == "resp URL");
    master.send("crash");
    assert_eq!(grid.wait_for_end(0).code(), None, "killed");
    grid.start(0);
    assert_eq!(grid.master(0).ask("get song"), "resp URL", "from its log");
}

#[test]
fn answers_can_begin_with_their_length() {
    let folder = temp_dir();
    let mut grid = servers(1, &folder);
    grid.kill(0);
    grid.start_with(0, &["--reply-framing", "length"]);
    let master = grid.master(0);
    let mut answer = [0; 16];
    master.stream().read_exact(&mut answer).expect("in time");
    assert_eq!(&answer, b"13-coordinator 0");
}

#[test]
fn messages_sent_before_a_process_exits_are_delivered() {
    let folder = temp_dir();
    for (verb, expected) in [("crashPartialPreCommit 2", "resp URL"), ("crashPartialPreCommit", "resp NONE")]
    {
        let mut grid = servers(3, &folder);
        let mut masters: Vec<_> = (0..3).map(|id| grid.master(id)).collect();
        assert_eq!(masters[0].answer(), "coordinator 0");
        assert_eq!(masters[0].ask("delete song"), "ack commit");
        masters[0].send(verb);
        masters[0].send("add song URL");
        assert_eq!(grid.wait_for_end(0).code(), Some(0));
        assert_eq!(masters[1].answer(), "coordinator 1");
        // The new coordinator replies only after it has decided the earlier transaction.
        assert_eq!(masters[1].ask("delete other"), "ack commit");
        wait_until("all know it", || masters[2].ask("get song") == expected);
        (1..3).for_each(|id| grid.kill(id));
        std::fs::remove_dir_all(folder.path().join("ovid-data")).expect("logs");
    }
}

#[test]
fn invalid_arguments_are_explained() {
    let error = |flags: &[&str]| TestGrid::new(1, flags).command(0).run().stderr;
    assert!(error(&["--lab", "comit"]).contains("there is no such lab; expected one of "));
    assert!(error(&["--lab", "commit", "--mistake", "none"]).starts_with("ovid: --mistake: "));
    assert!(error(&["--mistake", "none"]).contains("--mistake needs --lab"));
}
