//! Tests with messages imported from another cluster (the *source* cluster): how local read marks map to the
//! read progress that is reported to that cluster.

use super::*;

const THERE: ConversationId = ConversationId(70);

fn west() -> Origin {
    Origin { tag: "west".into(), identity: None }
}

/// Imports messages from a user in the cluster `west`, with these source sequence numbers.
fn import(state: &mut State, ann: UserId, sequences: impl Iterator<Item = u64>, sender: &str) -> Outcome {
    let imported = |sequence| Imported {
        place: Place { conversation: THERE, sequence: Sequence(sequence) },
        sender: sender.into(),
        group: None,
        time_ms: 1,
        timestamp: String::new(),
        payload: Bytes::from_static(b"text"),
    };
    let messages = sequences.map(imported).collect();
    state.apply(1, Command::Import { from: west(), user: ann, messages })
}

/// Marks the local conversation as read up to a message. Returns the read progress in the source cluster, if
/// it advanced.
fn read(state: &mut State, ann: UserId, sequence: u64) -> Option<u64> {
    let conversation = state.foreign(ann, "west", "bob", false).expect("the entry exists");
    let marks = vec![(ann, Place { conversation, sequence: Sequence(sequence) })];
    let Outcome::Done(effects) = state.apply(1, Command::Read { marks }) else {
        panic!("read marks are never refused")
    };
    let mut reported = effects.into_iter().filter_map(|effect| match effect {
        Effect::ImportsRead { user, from, upto } => {
            assert_eq!((user, from, upto.conversation), (ann, west(), THERE));
            Some(upto.sequence.0)
        }
        _ => None,
    });
    reported.next()
}

/// The state after a restart, restored from its rows.
fn restarted(state: &mut State) -> State {
    let mut disk = Disk::default();
    disk.keep(state.take_rows());
    disk.restore(1)
}

#[test]
fn reading_imported_messages_marks_exactly_those_as_read_in_the_source_cluster() {
    let mut state = State::new();
    let ann = register(&mut state, "ann");
    // Every third message in the source conversation is ann's own, and is therefore not imported.
    import(&mut state, ann, (1..=9).filter(|sequence| sequence % 3 > 0), "bob");
    assert_eq!(read(&mut state, ann, 1), Some(1));
    let mut state = restarted(&mut state);
    assert_eq!(read(&mut state, ann, 4), Some(5));
    assert_eq!(read(&mut state, ann, 4), None);
    let progress = Progress { upto: Sequence(8), read: Sequence(5) };
    assert_eq!(state.imported(ann, &west())(THERE), progress);
    assert_eq!(state.unread_imports(ann, &west()).collect::<Vec<_>>(), [(THERE, progress)]);
    assert_eq!(read(&mut state, ann, 100), Some(8));
    assert_eq!(state.unread_imports(ann, &west()).count(), 0);
}

#[test]
fn read_progress_is_approximate_with_many_unread_messages_but_exact_once_all_are_read() {
    let mut state = State::new();
    let ann = register(&mut state, "ann");
    import(&mut state, ann, 1..=40, "bob");
    let mut state = restarted(&mut state);
    assert_eq!(read(&mut state, ann, 5), Some(5));
    assert_eq!(read(&mut state, ann, 30), Some(15), "the places in the middle are not tracked");
    // New imports do not hold back the read progress.
    import(&mut state, ann, 41..=50, "bob");
    assert_eq!(read(&mut state, ann, 40), Some(40));
    assert_eq!(read(&mut state, ann, 43), Some(43));
    assert_eq!(read(&mut state, ann, 50), Some(50));
}

#[test]
fn skipped_messages_count_as_read_with_their_neighbours() {
    let mut state = State::new();
    let ann = register(&mut state, "ann");
    import(&mut state, ann, 1..=2, "nobody\ncan be called so");
    let progress = |sequence| Progress { upto: Sequence(sequence), read: Sequence(sequence) };
    assert_eq!(state.imported(ann, &west())(THERE), progress(2));
    import(&mut state, ann, 3..=3, "bob");
    import(&mut state, ann, 4..=4, "nobody\ncan be called so");
    assert_eq!(state.imported(ann, &west())(THERE), Progress { upto: Sequence(4), read: Sequence(2) });
    assert_eq!(read(&mut state, ann, 1), Some(4));
}

#[test]
fn imports_that_would_push_unread_messages_out_of_the_history_are_refused() {
    let mut state = State::new();
    state.apply(1, Command::Limits { limits: Limits { history_max: 300, ..Limits::default() } });
    let ann = register(&mut state, "ann");
    import(&mut state, ann, 1..=200, "bob");
    let is_full = |outcome: Outcome| outcome == Outcome::Refused(Refused::InboxFull);
    assert!(is_full(import(&mut state, ann, 201..=400, "bob")));
    read(&mut state, ann, 99);
    assert!(is_full(import(&mut state, ann, 201..=400, "bob")));
    read(&mut state, ann, 100);
    assert!(!is_full(import(&mut state, ann, 201..=400, "bob")));
    let conversation = state.foreign(ann, "west", "bob", false).expect("the entry exists");
    assert_eq!(state.mark(ann, conversation), Some(Sequence(100)), "no unread message was evicted");
    // Once everything is read, even a batch longer than the history limit is accepted. Otherwise it could
    // never be imported.
    read(&mut state, ann, 400);
    assert!(!is_full(import(&mut state, ann, 401..=800, "bob")));
}

#[test]
fn imports_of_a_removed_user_do_not_count_for_the_new_owner_of_its_name() {
    let mut state = State::new();
    let ann = register(&mut state, "ann");
    import(&mut state, ann, 1..=3, "bob");
    state.apply(1, Command::Unregister { user: ann });
    let mut state = restarted(&mut state);
    let other = register(&mut state, "ann");
    for user in [ann, other] {
        assert_eq!(state.imported(user, &west())(THERE), Progress::default());
    }
    import(&mut state, other, 1..=3, "bob");
    assert_eq!(read(&mut state, other, 3), Some(3));
}
