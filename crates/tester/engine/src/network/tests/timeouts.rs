//! Power losses, and the timers of TCP.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use ovid_agent::time::Time;
use ovid_stepper::net::{Errno, Network as _, Protocol, READABLE, Setting, SocketId};

use super::{Interface, Network, Pair, SECOND};
use crate::links::Cut;

const BOTH: [(u32, u32); 2] = [(1, 2), (2, 1)];

/// A line of `timeouts.txt`.
struct Case {
    pair: Pair,
    listener: SocketId,
    near: Option<SocketId>,
    far: Option<SocketId>,
}

impl Case {
    fn after(steps: &str) -> Self {
        let pair = Pair::new(1);
        let (listener, near) = (pair.listen(false).unwrap(), pair.client.open(Protocol::Tcp, false).ok());
        let mut case = Self { pair, listener, near, far: None };
        for word in steps.split_whitespace() {
            case.step(word);
            // Each step continues from a copy, as after a snapshot.
            let copy = case.pair.network.borrow().clone();
            case.pair.network.replace(copy);
        }
        case
    }

    fn step(&mut self, word: &str) {
        let pair @ Pair { network, client, server } = &self.pair;
        if let Some((name, value)) = word.split_once('=') {
            return client.set(self.near.unwrap(), setting(name, value.parse().unwrap()));
        }
        match word {
            "dial" => assert_eq!(pair.outcome(self.near.unwrap()), Err(Errno::INPROGRESS)),
            "connect" => {
                self.step("dial");
                self.pair.pass(SECOND / 100);
                self.far = Some(self.pair.server.accept(self.listener).unwrap());
            }
            "cut" => pair.cut(&BOTH, Some(Cut::Drop)),
            "mute" => pair.cut(&BOTH[..1], Some(Cut::Drop)),
            "deafen" => pair.cut(&BOTH[1..], Some(Cut::Drop)),
            "heal" => pair.cut(&BOTH, None),
            "off" => {
                network.borrow_mut().power_off(2);
                self.far.take().into_iter().chain([self.listener]).for_each(|id| server.close(id));
            }
            "on" => network.borrow_mut().power_on(2),
            "abort" => {
                server.set(self.far.unwrap(), Setting::LingerSeconds(Some(0)));
                server.close(self.far.take().unwrap());
            }
            "send" => assert_eq!(client.send(self.near.unwrap(), b"x", None), Ok(1)),
            "reply" => assert_eq!(server.send(self.far.unwrap(), b"x", None), Ok(1)),
            "drain" => assert_eq!(server.receive(self.far.unwrap(), 9, false).unwrap().0, b"x"),
            "fill" => assert!(client.send(self.near.unwrap(), &vec![0; 8 << 20], None).unwrap() < 8 << 20),
            "shutdown" => client.shut_down(self.near.unwrap(), false, true).unwrap(),
            "close" => client.close(self.near.take().unwrap()),
            seconds => pair.pass(Duration::from_secs_f64(seconds.parse().unwrap())),
        }
    }

    fn outcome(&self, counts_data: bool) -> &'static str {
        let has_data = self.far.is_some_and(|far| self.pair.server.events(far) & READABLE != 0);
        match self.near.and_then(|near| self.pair.client.take_error(near)) {
            Some(Errno::TIMEDOUT) => "ETIMEDOUT",
            Some(Errno::CONNRESET) => "ECONNRESET",
            Some(Errno::CONNREFUSED) => "ECONNREFUSED",
            Some(other) => panic!("{other:?}"),
            None if has_data && counts_data => "data",
            None => "nothing",
        }
    }

    fn seconds(&self) -> f64 {
        self.pair.network.borrow().now.since(Time::ZERO).as_secs_f64()
    }
}

fn setting(name: &str, value: u32) -> Setting {
    match name {
        "keepalive" => Setting::KeepAlive(value != 0),
        "idle" => Setting::KeepAliveIdle(SECOND * value),
        "interval" => Setting::KeepAliveInterval(SECOND * value),
        "probes" => Setting::KeepAliveProbes(value),
        "timeout" => Setting::UserTimeout(Some(SECOND / 1000 * value)),
        "retries" => Setting::SynRetries(value),
        _ => panic!("{name}"),
    }
}

#[test]
fn connections_end_and_resume_when_they_do_on_linux() {
    let table = include_str!("../../../tests/programs/timeouts.txt");
    let cases: Vec<_> = table.lines().filter_map(|line| line.split_once(" => ")).collect();
    assert!(cases.len() > 40);
    for (steps, result) in cases {
        let (case, (expected, seconds)) = (Case::after(steps), result.split_once(' ').unwrap());
        let seconds: f64 = seconds.parse().unwrap();
        let (margin, mut outcome) = (0.05 + seconds / 50.0, "nothing");
        while outcome == "nothing" && case.seconds() < seconds + margin {
            case.pair.pass(SECOND / 100);
            outcome = case.outcome(!steps.contains("fill"));
        }
        let took = case.seconds();
        assert!(outcome == expected && took > seconds - margin, "{steps} => {result}, not {outcome} {took}");
    }
}

#[test]
fn a_healthy_connection_has_no_timer() {
    for history in ["", "send reply", "cut 2.5 heal", "cut send reply 1 heal", "deafen send 1 heal"] {
        let case = Case::after(&format!("idle=1 interval=1 keepalive=1 timeout=9000 connect {history} 3"));
        assert_eq!((case.outcome(false), case.pair.network.borrow().next_due()), ("nothing", None));
    }
}

#[test]
fn a_power_loss_spares_only_what_is_on_the_wire() {
    for (steps, expected) in [("reply off 1", Ok(1)), ("cut reply 1 heal off on 9", Err(Errno::AGAIN))] {
        let case = Case::after(&format!("connect {steps}"));
        assert_eq!(case.pair.client.receive(case.near.unwrap(), 9, false).map(|it| it.0.len()), expected);
    }
}

#[test]
fn a_writer_that_waits_for_room_is_reset_after_the_restart() {
    assert_eq!(Case::after("connect fill 1 off 1 on 9").outcome(false), "ECONNRESET");
}

#[test]
fn a_handshake_begins_again_if_the_server_has_lost_its_half() {
    let mut case = Case::after("");
    case.pair.network.borrow_mut().change_links([(2, 1)], |_, faults| faults.delay = SECOND / 2);
    "dial 0.1 cut off 0.5 heal on".split(' ').for_each(|word| case.step(word));
    case.pair.listen(false).unwrap();
    case.step("2");
    assert_eq!(case.pair.outcome(case.near.unwrap()), Ok(()));
}

#[test]
fn a_backoff_can_be_skipped() {
    let case = Case::after("connect cut send 60 heal 1");
    assert_eq!(case.outcome(true), "nothing");
    case.pair.network.borrow_mut().skip_backoffs();
    assert_eq!(case.outcome(true), "data");
}

#[test]
fn a_labs_connection_outlasts_any_partition_and_resumes_at_once() {
    let network = Rc::new(RefCell::new(Network::new(1)));
    let [client, server] = [1, 2].map(|host| {
        network.borrow_mut().add_host(host, None);
        Interface::of_program(&network, host)
    });
    let [near, listener] = [&client, &server].map(|side| side.open(Protocol::Tcp, false).unwrap());
    let address = "127.0.0.1:7000".parse().unwrap();
    server.bind(listener, address).and_then(|()| server.listen(listener, 9)).unwrap();
    assert_eq!(client.connect(near, Some(address)), Err(Errno::INPROGRESS));
    let pair = Pair { network, client, server };
    pair.pass(SECOND);
    let mut case = Case { far: pair.server.accept(listener).ok(), pair, listener, near: Some(near) };
    "idle=1 keepalive=1 timeout=1000 cut 999 send 9999 heal".split(' ').for_each(|word| case.step(word));
    assert_eq!(case.outcome(true), "data");
}

#[test]
fn what_has_not_fitted_into_the_receivers_buffer_dies_with_its_sender() {
    for (steps, expected) in [("1", (100_000, None)), ("1 off 1 on", (4096, Some(Errno::CONNRESET)))] {
        let mut case = Case::after("connect");
        let (near, far) = (case.near.unwrap(), case.far.take().unwrap());
        case.pair.network.borrow_mut().socket(near).options.receive_bytes_max = 4096;
        assert_eq!(case.pair.server.send(far, &vec![0; 100_000], None), Ok(100_000));
        case.pair.server.close(far);
        steps.split(' ').for_each(|word| case.step(word));
        let length = case.pair.client.receive(near, usize::MAX, false).unwrap().0.len();
        case.step("1");
        assert_eq!((length, case.pair.client.receive(near, 9, false).err()), expected);
    }
}

#[test]
fn the_backoff_of_a_handshake_can_be_skipped() {
    let mut case = Case::after("off dial 40 on");
    case.pair.network.borrow_mut().skip_backoffs();
    case.step("1");
    assert_eq!(case.outcome(false), "ECONNREFUSED");
}
