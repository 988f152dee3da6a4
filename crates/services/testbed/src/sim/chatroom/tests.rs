//! Checks that correct servers satisfy all properties, and that each property's checker detects a broken
//! server.

use ovid_server::server::PortKind;
use ovid_sim::FailureModel;
use ovid_sim::tiers;

use super::*;

fn plan(servers: u32, seed: u64, steps: u64) -> Plan {
    Plan { servers, seed, steps, ..Chatroom.default_plan() }
}

#[test]
fn correct_servers_satisfy_all_properties_under_all_faults() {
    let mut delivered = 0;
    for seed in 0..40 {
        let failure_model = if seed % 2 == 0 { FailureModel::Rst } else { FailureModel::Send };
        let servers = 2 + u32::try_from(seed % 4).expect("small");
        let plan = Plan { failure_model, ..plan(servers, seed, 150) };
        let outcome = Chatroom.run(&plan, None);
        assert_eq!(outcome.violation, None, "{plan:?}");
        delivered += outcome.figures.messages;
    }
    assert!(delivered > 5_000, "only {delivered} messages were delivered, in all runs together");
}

#[test]
fn servers_on_an_overlay_satisfy_all_properties_under_all_faults() {
    for seed in tiers::sample(0..6) {
        let failure_model = if seed % 2 == 0 { FailureModel::Rst } else { FailureModel::Send };
        let plan = Plan { failure_model, seed, steps: 80, ..OverlayChatroom.default_plan() };
        let outcome = OverlayChatroom.run(&plan, None);
        assert_eq!(outcome.violation, None, "{plan:?}");
        assert!(outcome.figures.messages > 100, "{:?}", outcome.figures);
    }
}

#[test]
fn a_seed_gives_the_same_run_on_every_machine() {
    // Update `GOLDEN` whenever the behaviour of servers or streams changes.
    let mut trace = Vec::new();
    let watched = Chatroom.run(&plan(4, 42, 120), Some(&mut trace));
    let unwatched = Chatroom.run(&plan(4, 42, 120), None);
    assert_eq!(watched, unwatched);
    assert_eq!(watched.figures.digest, GOLDEN, "{:?}", watched.figures);
    assert_ne!(Chatroom.run(&plan(4, 43, 120), None).figures.digest, GOLDEN);
}

const GOLDEN: u64 = 1_306_541_379_935_695_712;

#[test]
fn a_shorter_plan_is_a_prefix_of_a_longer_one() {
    let (mut short, mut long) = (Vec::new(), Vec::new());
    let outcome = Chatroom.run(&plan(3, 7, 60), Some(&mut short));
    assert_eq!(outcome.violation, None);
    Chatroom.run(&plan(3, 7, 120), Some(&mut long));
    let common = short.iter().zip(&long).take_while(|(one, other)| one == other).count();
    let is_command = |event: &&Event| matches!(event.what, ovid_trace::What::Command { .. });
    let commands = short.iter().filter(is_command).count();
    // The longer run starts with the same commands as the shorter one, except for those that the shorter run
    // sends in its final healing phase.
    assert!(
        short[..common].iter().filter(is_command).count() + 10 >= commands,
        "{common} of {}",
        short.len()
    );
}

/// A function that rewrites one line of a server's output. The bytes that it appends to the buffer are sent
/// instead of the line.
type Change = Box<dyn FnMut(u64, &[u8], &mut Vec<u8>)>;

/// Makes one server misbehave by rewriting its output, either to other servers or to masters (the clients
/// that send commands).
struct Broken {
    server: u16,
    port_kind: PortKind,
    change: Change,
}

impl Saboteur for Broken {
    fn line(&mut self, server: u16, port_kind: PortKind, connection: u64, line: &[u8], out: &mut Vec<u8>) {
        let heartbeat = line.starts_with(b"ping ");
        if server == self.server && port_kind == self.port_kind && !heartbeat {
            (self.change)(connection, line, out);
        } else {
            out.extend_from_slice(line);
        }
    }
}

/// Runs a broken server with 12 seeds and all faults. Asserts that at least three runs find a violation, and
/// that every violation comes from `checker`.
fn assert_caught(checker: &str, port_kind: PortKind, make: impl Fn() -> Change) {
    assert_caught_in(&plan(3, 0, 150), checker, port_kind, make);
}

/// Like [`assert_caught`], with a custom plan.
fn assert_caught_in(plan: &Plan, checker: &str, port_kind: PortKind, make: impl Fn() -> Change) {
    let mut caught = 0;
    for seed in 0..12 {
        let saboteur = Broken { server: 1, port_kind, change: make() };
        let plan = Plan { seed, ..plan.clone() };
        if let Some(violation) =
            Run::new(&plan, Topology::Complete, None, Some(Box::new(saboteur))).run().violation
        {
            assert_eq!(violation.checker, checker, "seed {seed}: {violation:?}");
            caught += 1;
        }
    }
    assert!(caught > 2, "detected in {caught} of 12 runs");
}

/// Replaces every seventh line with the output of `corrupt`.
fn every_seventh(mut corrupt: impl FnMut(&[u8], &mut Vec<u8>) + 'static) -> Change {
    let mut lines = 0;
    Box::new(move |_, line, out| {
        lines += 1;
        if lines % 7 == 0 { corrupt(line, out) } else { out.extend_from_slice(line) }
    })
}

#[test]
fn a_dropped_message_leaves_a_gap() {
    assert_caught("gap", PortKind::Links, || every_seventh(|_, _| {}));
}

#[test]
fn reordered_messages_leave_a_gap() {
    assert_caught("gap", PortKind::Links, || {
        let mut held: Option<(u64, Vec<u8>)> = None;
        let mut lines = 0;
        Box::new(move |connection, line, out| {
            lines += 1;
            if lines % 7 == 0 && held.is_none() {
                held = Some((connection, line.to_vec()));
                return;
            }
            out.extend_from_slice(line);
            if let Some((_, earlier)) = held.take_if(|(held_on, _)| *held_on == connection) {
                out.extend_from_slice(&earlier);
            }
        })
    });
}

#[test]
fn a_duplicate_message_is_detected() {
    assert_caught("once", PortKind::Links, || {
        every_seventh(|line, out| out.extend_from_slice(&line.repeat(2)))
    });
}

#[test]
fn a_forged_message_is_detected() {
    assert_caught("forged", PortKind::Links, || {
        every_seventh(|_, out| out.extend_from_slice(b"msg 1 nobody said this\n"))
    });
}

#[test]
fn a_message_held_by_an_old_link_and_sent_on_a_new_one_is_out_of_order() {
    // Hold back the seventh message and drop all later ones on the first link. Then send the held message
    // after the first message on the next link. The two servers never crash, so the new link connects the
    // same incarnations. Lines are dropped only early in the run, which leaves time for the link to break and
    // be replaced.
    let plan = Plan { faults: [Fault::Break].into(), ..plan(2, 0, 1500) };
    assert_caught_in(&plan, "fifo", PortKind::Links, || {
        let mut lines = 0;
        let mut held: Option<(u64, Vec<u8>)> = None;
        Box::new(move |connection, line, out| {
            lines += 1;
            match &held {
                None if lines % 7 == 0 && lines < 200 => held = Some((connection, line.to_vec())),
                Some((held_on, _)) if *held_on == connection => {}
                _ => {
                    out.extend_from_slice(line);
                    out.extend(held.take().into_iter().flat_map(|(_, earlier)| earlier));
                }
            }
        })
    });
}

#[test]
fn a_log_that_lacks_its_servers_last_broadcast_is_detected() {
    assert_caught("own", PortKind::Masters, || {
        Box::new(|_, line, out| {
            let end = line.iter().rposition(|byte| *byte == b',').filter(|_| line.starts_with(b"messages "));
            out.extend_from_slice(end.map_or(line, |end| &line[..end]));
            if end.is_some() {
                out.push(b'\n');
            }
        })
    });
}

#[test]
fn a_log_that_loses_messages_is_detected() {
    assert_caught("grow", PortKind::Masters, || {
        let mut shown_bytes = 0;
        Box::new(move |_, line, out| {
            // Once a response has shown a log of a few messages, omit the first message from later responses.
            // Exception: if the log has become shorter, the server has restarted, so leave that response
            // unchanged.
            let text = String::from_utf8_lossy(line);
            let Some(log) = text.strip_prefix("messages ") else { return out.extend_from_slice(line) };
            match log.split_once(',') {
                Some((_, rest)) if (100..=log.len()).contains(&shown_bytes) => {
                    out.extend_from_slice(format!("messages {rest}").as_bytes());
                }
                _ => out.extend_from_slice(line),
            }
            shown_bytes = log.len();
        })
    });
}

#[test]
fn invalid_answers_are_detected() {
    // Corrupt only the responses to masters, and not those to the checker's own queries (connection 0).
    let to_masters = |wrong: &'static [u8]| -> Change {
        Box::new(move |connection, line, out| {
            out.extend_from_slice(if connection == 0 || !line.starts_with(b"alive ") { line } else { wrong });
        })
    };
    assert_caught("answer", PortKind::Masters, || to_masters(b"alive 0,2\n"));
    assert_caught("answer", PortKind::Masters, || to_masters(b"alive 2,1\n"));
    assert_caught("answer", PortKind::Masters, || to_masters(b"messages \n"));
}

#[test]
fn a_server_that_never_reports_a_death_is_detected() {
    assert_caught("alive", PortKind::Masters, || {
        Box::new(|_, line, out| {
            let all = line.starts_with(b"alive ").then_some(&b"alive 0,1,2\n"[..]);
            out.extend_from_slice(all.unwrap_or(line));
        })
    });
}

#[test]
fn a_server_that_sends_only_heartbeats_is_detected() {
    assert_caught("reach", PortKind::Links, || {
        let mut lines = 0;
        Box::new(move |_, line, out| {
            lines += 1;
            if lines < 30 {
                out.extend_from_slice(line);
            }
        })
    });
}
