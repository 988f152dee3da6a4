//! Servers whose clocks are wrong for a while.

use super::*;

/// In the year 2026, about.
const NOW: u64 = 1_780_000_000_000;
const HOUR: u64 = 3_600_000;

/// Two users, and the times of the messages from one to the other that were proposed at these times.
fn times(clocks: &[u64]) -> (State, Disk, ReadRequest, Vec<u64>) {
    let mut state = State::new();
    let (ann, bob) = (register(&mut state, "ann"), register(&mut state, "bob"));
    let mut conversation = ConversationId(0);
    for at_ms in clocks {
        conversation = post(&mut state, *at_ms, ann, bob, b"text").conversation;
    }
    let mut disk = Disk::default();
    disk.keep(state.take_rows());
    let wanted = ReadRequest::all(bob, conversation);
    let times = read_all(&state, &disk, wanted).iter().map(|message| message.time_ms).collect();
    (state, disk, wanted, times)
}

#[test]
fn a_message_from_the_future_does_not_spoil_the_times_of_the_next() {
    let future = NOW + 10_000 * HOUR;
    let said = [NOW, future, future + 5, NOW + 10, NOW + 20];
    assert_eq!(times(&said).3, said);
}

#[test]
fn clocks_that_differ_a_little_or_were_never_set_do_not_turn_time_back() {
    assert_eq!(times(&[NOW, NOW - 500, 7, NOW + 1]).3, [NOW, NOW, NOW, NOW + 1]);
}

#[test]
fn messages_of_a_time_are_found_although_a_clock_was_wrong() {
    // Ten hours of messages, one a minute. In the middle one clock in ten is years ahead, and then one in ten an hour
    // behind.
    let at = |minute: u64| NOW + minute * 60_000;
    let said: Vec<u64> = (0..600)
        .map(|minute| match minute {
            200..300 if minute % 10 == 0 => at(minute) + 10_000 * HOUR,
            300..400 if minute % 10 == 0 => at(minute) - HOUR,
            _ => at(minute),
        })
        .collect();
    let (state, disk, all, times) = times(&said);
    assert_eq!(times, said);
    let restored = disk.restore(7);
    for (since, until) in [(100, 120), (195, 215), (290, 310), (350, 380), (420, 430), (599, 600)] {
        for backwards in [false, true] {
            let wanted =
                ReadRequest { since_ms: at(since), until_ms: at(until), backwards, messages_max: 10, ..all };
            let right: Vec<u64> =
                said.iter().copied().filter(|said| (at(since)..at(until)).contains(said)).collect();
            for state in [&state, &restored] {
                let found: Vec<u64> =
                    read_all(state, &disk, wanted).iter().map(|message| message.time_ms).collect();
                assert_eq!(found, right, "{since}..{until}");
            }
        }
    }
}
