use super::*;

const ROUNDS: u64 = 40;

/// Plays a whole schedule among servers that send, write and answer at random.
fn play(seed: u64, count: u32, permissions: Permissions) -> Vec<Move> {
    play_out(Schedule::new(seed, (0..count).collect(), ROUNDS, permissions), seed, count)
}

fn play_out(mut schedule: Schedule, seed: u64, count: u32) -> Vec<Move> {
    let (mut played, mut rng) = (Vec::new(), Rng::new(seed));
    loop {
        let moves = schedule.next_moves();
        if moves.is_empty() {
            return played;
        }
        let waits = moves.iter().filter(|it| matches!(it, Move::Await(_))).count();
        assert_eq!(waits, usize::from(matches!(moves.last(), Some(Move::Await(_)))), "a wait comes last");
        played.extend(moves);
        let is_stalled = played.last() == Some(&Move::Await(STALL_MS));
        for _ in 0..if is_stalled { usize::MAX } else { rng.index(30) * waits } {
            let server = u32::try_from(rng.below(count.into())).unwrap();
            let step = Step::new(server, rng.index(3), rng.below(4), rng.below(2) == 0);
            if if rng.below(10) == 0 { schedule.note_answer(server) } else { schedule.observe(step) } {
                break;
            }
        }
    }
}

fn all_schedules(permissions: Permissions) -> impl Iterator<Item = (u32, Vec<Move>)> {
    (0..30).flat_map(move |seed| (3..=6).map(move |count| (count, play(seed, count, permissions))))
}

/// Those, and as many that turn to stories.
fn with_stories(permissions: Permissions) -> impl Iterator<Item = (u32, Vec<Move>)> {
    let told = move |seed, count| {
        let schedule = Schedule::new(seed, (0..count).collect(), ROUNDS, permissions);
        (count, play_out(schedule.colliding_after(seed % 5), seed, count))
    };
    all_schedules(permissions)
        .chain((0..30).flat_map(move |seed| (3..=6).map(move |count| told(seed, count))))
}

fn majorities(moves: &[Move]) -> Vec<&Vec<u32>> {
    moves
        .iter()
        .filter_map(|it| if let Move::Partition(members) = it { Some(members) } else { None })
        .collect()
}

#[test]
fn each_round_has_a_bare_majority() {
    for (_, moves) in all_schedules(Permissions::new(true, true)) {
        assert_eq!(majorities(&moves).len() as u64, ROUNDS);
    }
    for (count, moves) in with_stories(Permissions::new(true, true)) {
        for members in majorities(&moves) {
            assert_eq!(members.iter().collect::<SortedSet<_>>().len(), count as usize / 2 + 1);
        }
    }
}

#[test]
fn most_majorities_share_only_one_server_with_the_last() {
    let moves: Vec<_> = (0..30).flat_map(|seed| play(seed, 5, Permissions::new(true, true))).collect();
    let majorities = majorities(&moves);
    let shared = |pair: &&[&Vec<u32>]| pair[0].iter().filter(|it| pair[1].contains(it)).count() == 1;
    assert!(majorities.windows(2).filter(shared).count() > majorities.len() / 2);
}

#[test]
fn only_running_servers_restart_or_get_requests_and_all_run_in_the_end() {
    for (_, moves) in with_stories(Permissions::new(true, true)) {
        let mut paused = SortedSet::new();
        for it in &moves {
            match it {
                Move::Pause(server) => assert!(paused.insert(*server)),
                Move::Resume(server) => assert!(paused.remove(server)),
                Move::Restart(server) | Move::Request(server) | Move::Read(server) => {
                    assert!(!paused.contains(server), "{it:?}");
                }
                _ => {}
            }
        }
        assert!(paused.is_empty());
        assert_eq!(moves.iter().rfind(|it| !matches!(it, Move::Resume(_))), Some(&Move::Heal));
    }
}

#[test]
fn resets_and_restarts_need_a_permission() {
    for (resets, restarts) in [(false, false), (false, true), (true, false)] {
        let moves: Vec<_> = with_stories(Permissions::new(resets, restarts)).flat_map(|it| it.1).collect();
        assert_eq!(moves.iter().any(|it| matches!(it, Move::Reset(..))), resets);
        assert_eq!(moves.iter().any(|it| matches!(it, Move::Restart(_))), restarts);
    }
}

#[test]
fn a_server_that_answers_is_silenced_before_any_time_passes() {
    for seed in 0..30 {
        let mut schedule = Schedule::new(seed, vec![0, 1, 2], ROUNDS, Permissions::new(true, true));
        let members = majorities(&schedule.next_moves())[0].clone();
        if schedule.next_moves().last() != Some(&Move::Await(ROUND_MS)) {
            continue; // The round has been cut after the head start.
        }
        let outsider = 3 - members.iter().sum::<u32>();
        assert!(!schedule.note_answer(outsider));
        assert!(schedule.note_answer(members[1]));
        let moves = schedule.next_moves();
        assert_eq!(moves[0], Move::Park);
        assert!(!moves.iter().any(|it| matches!(it, Move::Unpark(..))), "{moves:?}");
    }
}

#[test]
fn a_silent_majority_keeps_only_its_partition_and_ends_the_schedule() {
    let mut schedule = Schedule::new(1, vec![0, 1, 2], ROUNDS, Permissions::new(true, true));
    let moves: Vec<_> = (0..99).flat_map(|_| schedule.next_moves()).collect();
    let [.., Move::Resume(_), Move::Request(_), unpark, wait, heal] = &moves[..] else { panic!("{moves:?}") };
    let all = vec![0, 1, 2];
    assert_eq!([unpark, wait, heal], [&Move::Unpark(all.clone(), all), &Move::Await(STALL_MS), &Move::Heal]);
}

/// Which of these steps end a wait. Each has a server, a number of receivers, a shape and a use of the disk.
fn due<const N: usize>(trigger: Trigger, steps: [(u32, usize, u64, bool); N]) -> [bool; N] {
    let mut countdown = Countdown::default();
    countdown.observe(Step::new(0, 0, 0, true));
    countdown.begin_round(&[0, 1], false);
    countdown.wait_for(Some(trigger));
    steps.map(|(server, receivers, shape, disk)| countdown.observe(Step::new(server, receivers, shape, disk)))
}

#[test]
fn the_first_server_that_sends_after_a_write_leads() {
    let (heartbeat, write, prepare, promise) =
        ((0, 1, 1, false), (1, 0, 0, true), (1, 1, 2, false), (0, 1, 3, true));
    let steps = [heartbeat, write, prepare, promise, (1, 1, 4, true)];
    let first =
        |senders, count| due(Trigger::new(Counted::Writes, senders, count), steps).iter().position(|&it| it);
    let places = [first(Senders::Leader, 0), first(Senders::Followers, 1), first(Senders::Leader, 1)];
    assert_eq!(places, [Some(2), Some(3), Some(4)]);
}

#[test]
fn a_repeated_message_counts_once() {
    let steps = [(0, 1, 1, true), (0, 1, 2, false), (0, 1, 2, false), (0, 1, 3, false)];
    assert_eq!(due(Trigger::new(Counted::Messages, Senders::All, 2), steps), [false, false, false, true]);
}
