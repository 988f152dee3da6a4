//! Single-node tests of our extensions to the `HyParView` paper: concurrent and late requests, keep-alives,
//! the merging of islands (disconnected components) and X-BOT link optimisation.

use std::mem::offset_of;
use std::time::Duration;

use ovid_agent::{Epoch, Peer, Why};

use super::harness::{ACCEPT, DECLINE, Harness, linked, options, sent};
use super::net::Overlay;
use crate::{Control, Dialect, Effect, Island, Options, Reason};

fn ask(high: bool) -> Control<Peer> {
    Control::Neighbour { high }
}

#[test]
fn two_nodes_that_ask_each_other_at_the_same_time_become_neighbours() {
    let mut harness = Harness::new(options(), &[1, 2, 3, 4, 5], &[7]);
    harness.down(1, Why::Broken);
    assert_eq!(sent(&harness.up(7)), [(7, ask(false))]);
    let effects = harness.receive(7, ask(false));
    assert_eq!(effects, [Effect::Send(Peer(7), ACCEPT), Effect::Up(Peer(7))]);
    assert!(harness.receive(7, ACCEPT).is_empty());
    assert_eq!(harness.active(), [2, 3, 4, 5, 7]);
}

#[test]
fn a_request_is_repeated_on_the_link_that_the_peer_has_opened_at_the_same_time() {
    let mut harness = Harness::new(options(), &[1, 2, 3, 4, 5], &[7]);
    harness.down(1, Why::Broken);
    harness.up(7);
    assert!(harness.down(7, Why::Closed).is_empty());
    assert_eq!(sent(&harness.up(7)), [(7, ask(false))]);
    harness.receive(7, ACCEPT);
    assert_eq!(harness.active(), [2, 3, 4, 5, 7]);
}

#[test]
fn a_late_reply_does_not_add_a_neighbour() {
    let mut harness = Harness::new(options(), &[1, 2, 3, 4, 5], &[7]);
    harness.down(1, Why::Broken);
    harness.up(7);
    while !harness.wait().contains(&Effect::Unlink(Peer(7))) {}
    assert!(harness.receive(7, ACCEPT).is_empty());
    harness.up(7);
    assert!(harness.receive(7, ACCEPT).is_empty());
    assert_eq!(harness.active(), [2, 3, 4, 5]);
}

#[test]
fn link_down_for_an_older_epoch_is_ignored() {
    let mut harness = Harness::new(options(), &[1, 2], &[]);
    let epoch = harness.node.active.states()[0].epoch;
    harness.opened(1, Control::Join);
    harness.node.link_down(harness.now, Peer(1), epoch, Why::Broken);
    assert!(harness.effects().is_empty());
    assert_eq!(harness.active(), [1, 2]);
}

#[test]
fn a_new_link_from_a_neighbour_takes_the_old_one_down_first() {
    let mut harness = Harness::new(options(), &[1, 2], &[]);
    let effects = harness.opened(1, Control::Join);
    let notified: Vec<_> =
        effects.iter().filter(|effect| matches!(effect, Effect::Up(_) | Effect::Down(..))).cloned().collect();
    assert_eq!(notified, [Effect::Down(Peer(1), Reason::Lost(Why::Broken)), Effect::Up(Peer(1))]);
}

#[test]
fn a_node_that_wrongly_acts_as_a_neighbour_gets_a_disconnect() {
    let mut harness = Harness::new(options(), &[1], &[]);
    harness.up(9);
    assert_eq!(sent(&harness.receive(9, Control::KeepAlive(None))), [(9, Control::Disconnect)]);
    harness.up(8);
    let now = harness.now;
    assert!(!harness.node.accept_payload(now, Peer(8)));
    assert_eq!(sent(&harness.effects()), [(8, Control::Disconnect)]);
}

#[test]
fn idle_links_are_closed_and_bounded() {
    let mut harness = Harness::new(options(), &[], &[]);
    let mut closed = Vec::new();
    for peer in 1..=300 {
        closed.extend(harness.up(peer));
    }
    assert_eq!(closed, (1..=172).map(|peer| Effect::Unlink(Peer(peer))).collect::<Vec<_>>());
    let mut effects = harness.wait();
    while !effects.contains(&Effect::Unlink(Peer(300))) {
        effects = harness.wait();
    }
    assert_eq!(harness.now.as_nanos(), 10_000_000_000);
    assert!(harness.node.links.is_empty());
}

#[test]
fn contacts_are_asked_in_turn_until_one_has_answered() {
    let mut harness = Harness::new(options(), &[], &[]);
    let mut asked = Vec::new();
    for contact in [0, 3, 1, 2] {
        harness.node.join(harness.now, Peer(contact));
        asked.extend(linked(&harness.effects()));
    }
    for _ in 0..9 {
        let last = *asked.last().expect("the first contact is tried immediately");
        let mut links = linked(&harness.down(last, Why::Unreachable));
        if links.is_empty() {
            links = harness.wait_for_link();
        }
        asked.extend(links);
    }
    assert_eq!(asked[..9], [3, 1, 2, 3, 1, 2, 3, 1, 2]);
    let last = asked[9];
    assert_eq!(sent(&harness.up(last)), [(last, Control::Join)]);
    harness.receive(last, ACCEPT);
    assert_eq!(harness.active(), [last]);
}

#[test]
fn a_new_contact_replaces_the_oldest_if_there_are_too_many() {
    let mut harness = Harness::new(options(), &[], &[]);
    (1..=10_000).for_each(|contact| harness.node.join(harness.now, Peer(contact)));
    assert_eq!(linked(&harness.effects()), [1]);
    harness.up(1);
    harness.receive(1, ACCEPT);
    harness.node.join(harness.now, Peer(20_000));
    assert_eq!(linked(&harness.effects()), [20_000]);
    assert_eq!(harness.node.requests.contacts.len(), 10_000);
}

#[test]
fn a_node_that_is_lost_repeatedly_is_in_the_memory_once() {
    let mut harness = Harness::new(options(), &[2], &[]);
    for _ in 0..5 {
        harness.opened(1, Control::Join);
        harness.down(1, Why::Broken);
    }
    assert_eq!(harness.node.memory.peers().ids(), [Peer(1)]);
}

#[test]
fn an_isolated_node_retries_known_nodes_for_ever() {
    let mut harness = Harness::new(options(), &[1], &[2, 3]);
    let mut open = linked(&harness.down(1, Why::Broken));
    let mut times = [0; 4];
    for _ in 0..40 {
        while let Some(peer) = open.pop() {
            times[peer as usize] += 1;
            open.extend(linked(&harness.down(peer, Why::Unreachable)));
        }
        open = harness.wait_for_link();
    }
    assert!(times[1..].iter().all(|times| *times >= 40), "{times:?}");
}

#[test]
fn keepalives_are_sent_on_idle_links_only() {
    let never = Duration::from_hours(24);
    let options = Options { probe_period: Duration::ZERO, shuffle_period: never, ..Options::default() };
    let mut harness = Harness::new(options, &[1, 2], &[]);
    let (mut first, mut second) = (0, 0);
    for _ in 0..20 {
        let now = harness.node.deadline().expect("a keep-alive is due");
        assert!(
            harness.node.may_send(now, Peer(1))
                && harness.node.accept_payload(now, Peer(1))
                && harness.node.accept_payload(now, Peer(2))
        );
        for (peer, control) in sent(&harness.wait()) {
            let keep_alive = usize::from(control == Control::KeepAlive(None));
            *(if peer == 1 { &mut first } else { &mut second }) += keep_alive;
        }
    }
    assert!(first == 0 && second >= 15, "{first}, {second}");
}

#[test]
fn a_node_that_was_suspended_does_not_remove_its_neighbours_as_silent() {
    let mut harness = Harness::new(Options::default(), &[1, 2, 3], &[]);
    harness.now = harness.now + Duration::from_secs(60);
    harness.node.timeout(harness.now);
    harness.effects();
    assert_eq!(harness.active(), [1, 2, 3]);
}

#[test]
fn a_gen_hypar_node_gets_no_acknowledgements_and_may_be_silent() {
    let mut harness = Harness::new(Options { dialect: Dialect::GenHypar, ..Options::default() }, &[], &[]);
    assert_eq!(harness.opened(1, Control::Join), [Effect::Up(Peer(1))]);
    assert_eq!(harness.opened(2, Control::JoinReply), [Effect::Up(Peer(2))]);
    harness.node.join(harness.now, Peer(3));
    assert_eq!(linked(&harness.effects()), [3]);
    assert_eq!(harness.up(3), [Effect::Send(Peer(3), Control::Join), Effect::Up(Peer(3))]);
    harness.receive(2, Control::KeepAlive(None));
    let mut shuffles = Vec::new();
    for _ in 0..30 {
        shuffles.extend(
            sent(&harness.wait()).into_iter().filter(|(_, control)| control.kind_name() == "shuffle"),
        );
    }
    // Node 2 sent one keep-alive and then went silent, so it was removed. Nodes 1 and 3 never sent one, so
    // their silence is tolerated.
    assert_eq!(harness.active(), [1, 3]);
    assert!(matches!(shuffles[0].1, Control::Shuffle { number: 0, .. }));
    harness.node.received_one_shot(harness.now, Control::ShuffleReply { number: 0, ids: [Peer(9)].into() });
    assert!(harness.passive().contains(&9));
}

/// Advances the clock by `periods` keep-alive periods. Meanwhile neighbour 1 keeps sending keep-alives, each
/// with the name returned by `island`.
fn receive_island(harness: &mut Harness, periods: u64, mut island: impl FnMut(u64) -> Option<Island<Peer>>) {
    let end = harness.now + Duration::from_secs(periods);
    let mut beat = 0;
    while harness.now < end {
        beat += 1;
        harness.receive(1, Control::KeepAlive(island(beat)));
        harness.wait();
    }
}

#[test]
fn the_smallest_island_name_wins_and_expires_unless_it_is_renewed() {
    let mut harness = Harness::new(Options::default(), &[1], &[]);
    harness.node.me = Peer(5);
    harness.node.start_islands(harness.now);
    let (root, now) = (Peer(3), harness.now);
    let beat = |beat| Some(Island { root: Peer(3), beat });
    harness.node.on_island_name(now, Island { root: Peer(4), beat: 9 });
    harness.node.on_island_name(now, Island { root, beat: 1 });
    harness.node.on_island_name(now, Island { root: Peer(4), beat: 10 });
    assert_eq!(harness.node.island(), beat(1));
    receive_island(&mut harness, 25, beat);
    assert_eq!(harness.node.island().map(|island| island.root), Some(root));
    let last = harness.node.island();
    receive_island(&mut harness, 25, |_| last);
    assert_ne!(harness.node.island().map(|island| island.root), Some(root), "{last:?}");
    receive_island(&mut harness, 2, |later| last.map(|last| Island { beat: last.beat + later, ..last }));
    assert_eq!(harness.node.island().map(|island| island.root), Some(root));
}

#[test]
fn a_forged_beat_does_not_exhaust_the_roots_counter() {
    let mut harness = Harness::new(Options::default(), &[1], &[]);
    let own = |harness: &Harness| harness.node.island().expect("island detection is enabled");
    let first = own(&harness).beat;
    for beat in [u64::MAX, 1 << 62, 1 << 40] {
        harness.node.on_island_name(harness.now, Island { root: Peer(0), beat });
    }
    receive_island(&mut harness, 3, |_| None);
    assert!((first + 2..first + 9).contains(&own(&harness).beat), "{:?} after {first}", own(&harness));
    // This beat is accepted, because the root could plausibly have sent it before a restart.
    harness.node.on_island_name(harness.now, Island { root: Peer(0), beat: first + 5_000 });
    harness.wait();
    assert_eq!(own(&harness), Island { root: Peer(0), beat: first + 5_001 });
}

#[test]
fn names_with_the_same_root_mean_two_islands_if_their_beats_are_far_apart() {
    for (beats, followed) in [(0, false), (-10, false), (10, false), (-11, true), (11, true)] {
        let mut harness = Harness::new(Options::default(), &[1], &[]);
        receive_island(&mut harness, 20, |_| None);
        let own = harness.node.island().expect("island detection is enabled");
        let island =
            Island { beat: own.beat.checked_add_signed(beats).expect("the beat does not overflow"), ..own };
        harness.node.received_one_shot(harness.now, Control::Probe { origin: Peer(70), island });
        assert_eq!(
            linked(&harness.effects()),
            if followed { vec![70] } else { vec![] },
            "{beats} beats later"
        );
    }
}

#[test]
fn an_island_name_is_compared_only_once_it_is_stable() {
    let mut harness = Harness::new(Options::default(), &[1], &[]);
    harness.node.me = Peer(5);
    harness.node.start_islands(harness.now);
    receive_island(&mut harness, 20, |beat| Some(Island { root: Peer(3), beat }));
    let probe = Control::Probe { origin: Peer(70), island: Island { root: Peer(4), beat: 1 } };
    // The root has restarted, so its beat (heartbeat counter) jumps.
    receive_island(&mut harness, 3, |beat| Some(Island { root: Peer(3), beat: beat + 5_000 }));
    harness.node.received_one_shot(harness.now, probe.clone());
    assert!(linked(&harness.effects()).is_empty());
    receive_island(&mut harness, 3, |beat| Some(Island { root: Peer(3), beat: beat + 6_000 }));
    harness.node.received_one_shot(harness.now, probe.clone());
    assert!(linked(&harness.effects()).is_empty());
    receive_island(&mut harness, 5, |beat| Some(Island { root: Peer(3), beat: beat + 6_010 }));
    harness.node.received_one_shot(harness.now, probe);
    assert_eq!(linked(&harness.effects()), [70]);
}

#[test]
fn an_expired_island_name_is_accepted_again_from_a_restarted_root() {
    let mut harness = Harness::new(Options::default(), &[1], &[]);
    harness.node.me = Peer(5);
    harness.node.start_islands(harness.now);
    let (root, last) = (Peer(3), 1_000_000);
    receive_island(&mut harness, 25, |_| Some(Island { root, beat: last }));
    assert_eq!(harness.node.island().map(|island| island.root), Some(Peer(5)));
    for echo in [last, last - 1, last - 10] {
        harness.node.on_island_name(harness.now, Island { root, beat: echo });
        assert_eq!(harness.node.island().map(|island| island.root), Some(Peer(5)), "{echo}");
    }
    harness.node.on_island_name(harness.now, Island { root, beat: last - 11 });
    assert_eq!(harness.node.island(), Some(Island { root, beat: last - 11 }));
}

#[test]
fn a_new_island_name_is_forwarded_early_but_a_new_beat_waits_for_the_next_keepalive() {
    let mut harness = Harness::new(Options::default(), &[1, 2], &[]);
    harness.node.me = Peer(5);
    harness.node.start_islands(harness.now);
    let sent_to_2 = |harness: &mut Harness| {
        let begin = harness.now;
        loop {
            let keep_alives = sent(&harness.wait());
            let keep_alive = keep_alives.into_iter().find_map(|(peer, control)| match control {
                Control::KeepAlive(island) if peer == 2 => island,
                _ => None,
            });
            if let Some(island) = keep_alive {
                return (island.beat, harness.now.since(begin));
            }
        }
    };
    // Start just after a keep-alive, so that the next one is a full period away.
    sent_to_2(&mut harness);
    harness.receive(1, Control::KeepAlive(Some(Island { root: Peer(3), beat: 100 })));
    assert_eq!(sent_to_2(&mut harness), (100, Duration::from_micros(62_500)));
    harness.receive(1, Control::KeepAlive(Some(Island { root: Peer(3), beat: 101 })));
    assert_eq!(sent_to_2(&mut harness), (101, Duration::from_secs(1)));
}

#[test]
fn a_probe_from_another_island_leads_to_at_most_one_request_in_a_period() {
    let mut harness = Harness::new(Options::default(), &[1, 2, 3, 4, 5], &[]);
    receive_island(&mut harness, 20, |_| None);
    let probe = |origin, island| Control::Probe { origin: Peer(origin), island };
    // Only neighbour 1 is left, because the others were silent.
    let own = harness.node.island().expect("island detection is enabled");
    harness.node.received_one_shot(harness.now, probe(70, own));
    assert!(linked(&harness.effects()).is_empty());
    for origin in 70..90 {
        harness.node.received_one_shot(harness.now, probe(origin, Island { root: Peer(60), beat: 1 }));
    }
    assert_eq!(linked(&harness.effects()), [70]);
    assert_eq!(sent(&harness.up(70)), [(70, ask(true))]);
}

/// Returns node 0 with five neighbours whose round-trip times are known. Neighbour 5 is the slowest, followed
/// by neighbour 4.
fn measured() -> Harness {
    let options = Options { optimise_period: Duration::from_secs(1), ..options() };
    let mut harness = Harness::new(options, &[1, 2, 3, 4, 5], &[]);
    for (index, rtt_us) in [100, 200, 300, 400, 500].into_iter().enumerate() {
        harness.node.active.states_mut()[index].rtt_us = rtt_us;
    }
    harness
}

// X-BOT, Section 4: the initiator.
#[test]
fn an_initiator_replaces_its_second_slowest_neighbour_by_a_nearer_candidate() {
    let mut harness = measured();
    harness.node.add_passive(Peer(9), true);
    assert_eq!(harness.wait_for_link(), [9]);
    assert_eq!(sent(&harness.up(9)), [(9, Control::Ping { number: 0 })]);
    harness.now = harness.now + Duration::from_micros(100);
    let offer = Control::Optimise { old: Peer(4), gain_us: 300 };
    assert_eq!(sent(&harness.receive(9, Control::Pong { number: 0 })), [(9, offer)]);
    let effects = harness.receive(9, ACCEPT);
    assert_eq!(sent(&effects), [(4, Control::Disconnect), (9, ACCEPT)]);
    assert_eq!(harness.active(), [1, 2, 3, 5, 9]);
}

// X-BOT, Section 4: the candidate.
#[test]
fn a_candidate_accepts_the_initiator_when_its_own_neighbour_agrees() {
    let offer = || Control::Optimise { old: Peer(8), gain_us: 300 };
    let mut harness = measured();
    let replace = Control::Replace { initiator: Peer(9), old: Peer(8), limit_us: 700 };
    assert_eq!(sent(&harness.opened(9, offer())), [(4, replace)]);
    // A second, concurrent exchange is declined.
    assert_eq!(sent(&harness.opened(7, offer())), [(7, DECLINE)]);
    let agreed = Control::ReplaceReply { initiator: Peer(9), accept: true };
    assert_eq!(sent(&harness.receive(4, agreed)), [(9, ACCEPT)]);
    assert_eq!(harness.active(), [1, 2, 3, 4, 5]);
    assert_eq!(sent(&harness.receive(9, ACCEPT))[0], (4, Control::Disconnect));
    assert_eq!(harness.active(), [1, 2, 3, 5, 9]);
}

// X-BOT, Section 4: the displaced node, which the paper calls the disconnected node.
#[test]
fn a_displaced_node_has_a_new_neighbour_before_it_loses_the_old_one() {
    let mut harness = measured();
    let replace = Control::Replace { initiator: Peer(9), old: Peer(8), limit_us: 700 };
    assert_eq!(linked(&harness.receive(4, replace)), [8]);
    harness.up(8);
    harness.now = harness.now + Duration::from_micros(600);
    let switch = Control::Switch { initiator: Peer(9) };
    assert_eq!(sent(&harness.receive(8, Control::Pong { number: 0 })), [(8, switch)]);
    let agreed = Control::ReplaceReply { initiator: Peer(9), accept: true };
    assert_eq!(sent(&harness.receive(8, ACCEPT)), [(4, agreed)]);
    assert_eq!(harness.active(), [1, 2, 3, 4, 5]);
    assert_eq!(sent(&harness.receive(4, Control::Disconnect)), [(8, ACCEPT)]);
    assert_eq!(harness.active(), [1, 2, 3, 5, 8]);
}

// X-BOT, Section 4: the initiator's old neighbour.
#[test]
fn the_old_neighbour_links_to_the_displaced_node_when_the_initiator_leaves() {
    let mut harness = measured();
    assert_eq!(sent(&harness.opened(8, Control::Switch { initiator: Peer(4) })), [(8, ACCEPT)]);
    assert_eq!(harness.active(), [1, 2, 3, 4, 5]);
    assert_eq!(sent(&harness.receive(4, Control::Disconnect)), [(8, ACCEPT)]);
    assert_eq!(harness.active(), [1, 2, 3, 5, 8]);
    assert_eq!(sent(&harness.opened(7, Control::Switch { initiator: Peer(6) })), [(7, DECLINE)]);
}

#[test]
fn an_exchange_that_is_not_finished_changes_nothing() {
    let mut harness = measured();
    let replace = Control::Replace { initiator: Peer(9), old: Peer(8), limit_us: 700 };
    assert_eq!(linked(&harness.receive(4, replace)), [8]);
    let refused = Control::ReplaceReply { initiator: Peer(9), accept: false };
    assert_eq!(sent(&harness.down(8, Why::Unreachable)), [(4, refused)]);
    harness.opened(8, Control::Switch { initiator: Peer(4) });
    assert!(harness.down(8, Why::Broken).is_empty());
    harness.node.link_down(harness.now, Peer(8), Epoch(0), Why::Broken);
    assert_eq!(harness.active(), [1, 2, 3, 4, 5]);
}

#[test]
fn nodes_refuse_an_exchange_without_a_gain() {
    // The initiator refuses if the candidate is not much closer than the old neighbour.
    let mut harness = measured();
    harness.node.add_passive(Peer(9), true);
    harness.wait_for_link();
    harness.up(9);
    harness.now = harness.now + Duration::from_micros(390);
    assert_eq!(harness.receive(9, Control::Pong { number: 0 }), [Effect::Unlink(Peer(9))]);
    // The displaced node refuses if the initiator's old neighbour is already its own neighbour, or is too far
    // away.
    let mut harness = measured();
    let replace = |old| Control::Replace { initiator: Peer(9), old: Peer(old), limit_us: 700 };
    let refused = Control::ReplaceReply { initiator: Peer(9), accept: false };
    assert_eq!(sent(&harness.receive(4, replace(3))), [(4, refused.clone())]);
    harness.receive(4, replace(8));
    harness.up(8);
    harness.now = harness.now + Duration::from_micros(800);
    assert_eq!(sent(&harness.receive(8, Control::Pong { number: 0 })), [(4, refused)]);
    // The candidate refuses if it has a free slot, because it can fill that slot without an exchange.
    harness.receive(1, Control::Disconnect);
    assert_eq!(sent(&harness.opened(9, Control::Optimise { old: Peer(8), gain_us: 1 })), [(9, DECLINE)]);
}

#[test]
fn a_nodes_state_fits_in_448_bytes() {
    let bytes = size_of::<Overlay>();
    assert!(bytes <= 448, "{bytes} bytes for each node of a simulation");
    // The frequently read fields, plus the 32 bytes that the simulator stores before them, fit in four cache
    // lines.
    assert!(offset_of!(Overlay, optimising) <= 4 * 64 - 32);
}
