//! Tests with servers whose wall clocks are temporarily wrong.

use super::*;

/// A time in 2026.
const NOW: u64 = 1_780_000_000_000;
const HOUR: u64 = 3_600_000;

/// Posts one message at each of these clock readings. Returns the state, its disk, a request for all
/// messages, and their stored times.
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
fn a_message_from_the_future_does_not_affect_the_times_of_later_ones() {
    let future = NOW + 10_000 * HOUR;
    let proposed = [NOW, future, future + 5, NOW + 10, NOW + 20];
    assert_eq!(times(&proposed).3, proposed);
}

#[test]
fn clocks_that_differ_a_little_or_were_never_set_do_not_turn_time_back() {
    assert_eq!(times(&[NOW, NOW - 500, 7, NOW + 1]).3, [NOW, NOW, NOW, NOW + 1]);
}

#[test]
fn a_time_range_is_found_although_a_clock_was_wrong() {
    // Ten hours of messages, one per minute. From minute 200 to 300, every tenth clock reading is far ahead.
    // From minute 300 to 400, every tenth is an hour behind.
    let at = |minute: u64| NOW + minute * 60_000;
    let proposed: Vec<u64> = (0..600)
        .map(|minute| match minute {
            200..300 if minute % 10 == 0 => at(minute) + 10_000 * HOUR,
            300..400 if minute % 10 == 0 => at(minute) - HOUR,
            _ => at(minute),
        })
        .collect();
    let (state, disk, all, times) = times(&proposed);
    assert_eq!(times, proposed);
    let restored = disk.restore(7);
    for (since, until) in [(100, 120), (195, 215), (290, 310), (350, 380), (420, 430), (599, 600)] {
        for backwards in [false, true] {
            let wanted =
                ReadRequest { since_ms: at(since), until_ms: at(until), backwards, messages_max: 10, ..all };
            let right: Vec<u64> = proposed
                .iter()
                .copied()
                .filter(|proposed| (at(since)..at(until)).contains(proposed))
                .collect();
            for state in [&state, &restored] {
                let found: Vec<u64> =
                    read_all(state, &disk, wanted).iter().map(|message| message.time_ms).collect();
                assert_eq!(found, right, "{since}..{until}");
            }
        }
    }
}
