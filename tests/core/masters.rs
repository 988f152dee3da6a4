//! Tests master connections: replies follow the order of the commands, and invalid input affects no other
//! master.

use ovid::server::{PortKind, ReplyFraming};
use proptest::prelude::*;

use crate::core::world::World;

proptest! {
    #![proptest_config(ProptestConfig::with_cases(24))]

    #[test]
    fn answers_come_in_the_order_of_the_commands(
        commands in proptest::collection::vec(prop_oneof![
            Just("get"), Just("alive"), Just("broadcast m"), Just("nonsense"), Just(""), Just("broadcast"),
        ], 0..60),
        seed in any::<u64>(),
    ) {
        let mut world = World::new(1, seed);
        world.start(0);
        let master = world.connect(0, PortKind::Masters);
        let mut expected = Vec::new();
        let mut messages = Vec::new();
        for command in &commands {
            world.send(master, format!("{command}\n").as_bytes());
            match *command {
                "get" => expected.push(format!("messages {}", messages.join(","))),
                "alive" => expected.push("alive 0".to_owned()),
                "broadcast m" => messages.push("m"),
                "nonsense" => expected.push("error".to_owned()),
                _ => {}
            }
        }
        world.run_ms(200);
        let answers = String::from_utf8(world.take(master)).expect("UTF-8");
        let answers: Vec<&str> = answers.lines().collect();
        prop_assert_eq!(answers.len(), expected.len());
        for (answer, expected) in answers.iter().zip(&expected) {
            let same = if expected == "error" { answer.starts_with("error ") } else { answer == expected };
            prop_assert!(same, "{} instead of {}", answer, expected);
        }
    }

    #[test]
    fn invalid_bytes_from_a_master_do_not_affect_the_server(
        seed in any::<u64>(),
        rubbish in proptest::collection::vec(prop_oneof![3 => any::<u8>(), 1 => Just(b'\n')], 0..2000),
    ) {
        // `crash` is the only command that terminates the server.
        prop_assume!(!String::from_utf8_lossy(&rubbish).contains("crash"));
        let mut world = World::new(1, seed);
        world.start(0);
        let master = world.connect(0, PortKind::Masters);
        world.send(master, &rubbish);
        world.run_ms(100);
        world.hang_up(master);
        prop_assert_eq!(world.ask(0, "alive"), "alive 0");
    }
}

#[test]
fn broadcasts_never_answer_and_keep_every_byte() {
    let mut world = World::linked(2, 1);
    let master = world.connect(0, PortKind::Masters);
    let message = "  msg 1 ping 0, \u{1F600}\t tail  ";
    world.send(master, format!("broadcast {message}\nbroadcast\nbroadcast \nbroadcast \u{e9}\n").as_bytes());
    world.send(master, b"broadcast \xff\xfe\nbroadcast\ttab\nbroadcast\r\n  broadcast early\n");
    world.run_ms(50);
    assert!(world.take(master).is_empty());
    for id in 0..2 {
        assert_eq!(world.ask(id, "get"), format!("messages {message},\u{e9},early"));
    }
}

#[test]
fn a_crash_ends_the_server_after_its_earlier_broadcasts_are_sent() {
    let mut world = World::linked(3, 2);
    let master = world.connect(1, PortKind::Masters);
    world.send(master, b"broadcast last words\ncrash\nget\n");
    world.run_ms(50);
    assert_eq!(world.running(), [0, 2]);
    world.assert_all_see(&[0, 2]);
    assert_eq!(world.log(0), ["last words"]);
    assert!(world.take(master).is_empty());
}

#[test]
fn answers_of_the_2018_edition_carry_their_length() {
    let mut world = World::new(2, 3);
    world.tune(|settings| settings.server.reply_framing = ReplyFraming::Length);
    world.start(0);
    world.start(1);
    world.run_ms(50);
    let master = world.connect(0, PortKind::Masters);
    world.send(master, b"alive\nget\nbroadcast a b\nget\n");
    world.run_ms(50);
    assert_eq!(
        String::from_utf8(world.take(master)).expect("UTF-8"),
        "9-alive 0,19-messages 12-messages a b"
    );
}

#[test]
fn a_master_that_does_not_read_its_answers_is_not_read_either() {
    let mut world = World::new(1, 4);
    world.start(0);
    let other = world.connect(0, PortKind::Masters);
    world.send(other, format!("broadcast {}\n", "x".repeat(100_000)).as_bytes());
    world.run_ms(50);
    let lazy = world.connect(0, PortKind::Masters);
    world.send(lazy, &b"get\n".repeat(1000));
    world.run_ms(300);
    // The stalled master occupies only its stream and its bounded queue. Other masters are still served.
    assert_eq!(world.ask(0, "alive"), "alive 0");
    let mut came = Vec::new();
    for _ in 0..20_000 {
        came.extend(world.take(lazy));
        world.run_ms(1);
        if came.len() >= 1000 * 100_010 {
            break;
        }
    }
    assert_eq!(came.split_inclusive(|byte| *byte == b'\n').count(), 1000);
}

#[test]
fn a_master_that_has_closed_its_sending_side_still_gets_its_answers() {
    let mut world = World::new(1, 5);
    world.start(0);
    let master = world.connect(0, PortKind::Masters);
    world.send(master, b"alive\nget\nunfinished");
    world.end_sending(master);
    world.run_ms(50);
    assert_eq!(world.take(master), b"alive 0\nmessages \n");
    assert!(world.is_closed(master));
}

#[test]
fn a_new_master_above_the_limit_replaces_the_longest_idle_one() {
    let mut world = World::new(1, 6);
    world.start(0);
    let mut masters: Vec<_> = (0..8).map(|_| world.connect(0, PortKind::Masters)).collect();
    world.run_ms(10);
    // The first master sends a command, so the second has been idle longest when a ninth connects.
    world.send(masters[0], b"alive\n");
    world.run_ms(10);
    masters.push(world.connect(0, PortKind::Masters));
    world.run_ms(10);
    let closed: Vec<usize> = (0..9).filter(|index| world.is_closed(masters[*index])).collect();
    assert_eq!(closed, [1]);
    let farewell = String::from_utf8(world.take(masters[1])).expect("UTF-8");
    assert!(farewell.starts_with("error busy ") && farewell.ends_with('\n'), "{farewell:?}");
    assert_eq!(world.take(masters[0]), b"alive 0\n");
}

#[test]
fn a_line_that_is_too_long_is_answered_in_order_unless_it_is_a_broadcast() {
    let mut world = World::new(1, 8);
    world.tune(|settings| settings.server.links.line_bytes_max = 1000);
    world.start(0);
    let master = world.connect(0, PortKind::Masters);
    // The line must span several reads, because a line that arrives in a single read is accepted at any
    // length.
    let long = "x".repeat(300_000);
    world.send(master, format!("alive\nsend {long}\nalive\n  broadcast {long}\nget\n").as_bytes());
    world.run_ms(2_000);
    let answers = String::from_utf8(world.take(master)).expect("UTF-8");
    let expected = "alive 0\nerror length the line exceeds the limit of 1000 bytes\nalive 0\nmessages \n";
    assert_eq!(answers, expected);
}

#[test]
fn a_full_log_refuses_broadcasts_and_counts_them_in_the_status() {
    let mut world = World::new(2, 7);
    world.tune(|settings| settings.log_bytes_max = 10);
    world.start(0);
    world.start(1);
    world.run_ms(50);
    let master = world.connect(0, PortKind::Masters);
    world.send(master, b"broadcast 12345\nbroadcast 67890\n");
    world.run_ms(50);
    assert_eq!(world.log(0), ["12345"]);
    assert_eq!(world.log(1), ["12345"]);
    let status = world.status(0);
    assert_eq!((status.messages, status.log_bytes, status.broadcasts_refused), (1, 6, 1));
}
