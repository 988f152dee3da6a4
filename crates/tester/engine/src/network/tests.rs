//! Connections between two hosts. `tests/linux.rs` compares those on one host with Linux.

mod parking;
mod timeouts;

use std::cell::RefCell;
use std::net::{Ipv4Addr, SocketAddr};
use std::rc::Rc;
use std::time::Duration;

use ovid_agent::rng::Rng;
use ovid_stepper::net::{Errno, Network as _, Protocol, Setting, SocketId, WRITABLE};

use super::{Interface, Network};
use crate::links::Cut;

struct Pair {
    network: Rc<RefCell<Network>>,
    client: Interface,
    server: Interface,
}

const SERVER: SocketAddr = SocketAddr::new(std::net::IpAddr::V4(Ipv4Addr::new(10, 0, 0, 2)), 7000);
const SECOND: Duration = Duration::from_secs(1);

impl Pair {
    /// The server is on host 2.
    fn new(client_host: u32) -> Self {
        let network = Rc::new(RefCell::new(Network::new(1)));
        for host in [1, 2] {
            network.borrow_mut().add_host(host.into(), Some(Ipv4Addr::new(10, 0, 0, host)));
        }
        let [client, server] = [client_host, 2].map(|host| Interface::of_program(&network, host));
        Self { network, client, server }
    }

    fn pass(&self, duration: Duration) {
        let mut network = self.network.borrow_mut();
        let (mut now, end) = (network.now, network.now + duration);
        while now < end {
            network.launch(now);
            now = network.next_due().map_or(end, |due| due.clamp(now, end));
            network.run(now);
        }
    }

    fn cut(&self, links: &[(u32, u32)], cut: Option<Cut>) {
        self.network.borrow_mut().change_links(links.iter().copied(), |_, faults| faults.cut = cut);
    }

    fn listen(&self, reuses_address: bool) -> Result<SocketId, Errno> {
        let listener = self.server.open(Protocol::Tcp, false)?;
        self.server.set(listener, Setting::ReuseAddress(reuses_address));
        self.server.bind(listener, SERVER).and_then(|()| self.server.listen(listener, 9)).map(|()| listener)
    }

    fn dial(&self) -> SocketId {
        let socket = self.client.open(Protocol::Tcp, false).unwrap();
        assert_eq!(self.outcome(socket), Err(Errno::INPROGRESS));
        socket
    }

    fn outcome(&self, socket: SocketId) -> Result<(), Errno> {
        self.client.connect(socket, Some(SERVER))
    }

    fn connect(&self, listener: SocketId) -> (SocketId, SocketId) {
        let near = self.dial();
        self.pass(SECOND);
        (near, self.server.accept(listener).unwrap())
    }
}

#[test]
fn a_refusal_takes_a_round_trip() {
    let pair = Pair::new(1);
    let socket = pair.dial();
    pair.pass(Duration::from_micros(59));
    assert_eq!(pair.outcome(socket), Err(Errno::ALREADY));
    pair.pass(Duration::from_millis(5));
    assert_eq!(pair.outcome(socket), Err(Errno::CONNREFUSED));
}

#[test]
fn an_urgent_byte_keeps_its_place_among_the_writes_of_a_step_and_on_a_link_that_splits_them() {
    let pair = Pair::new(1);
    let (near, far) = pair.connect(pair.listen(false).unwrap());
    pair.network.borrow_mut().change_links([(1, 2)], |_, faults| faults.is_split = true);
    pair.client.send(near, b"ab", None).unwrap();
    pair.client.send_urgent(near, b"c!").unwrap();
    pair.client.send(near, b"de", None).unwrap();
    pair.pass(SECOND);
    assert_eq!(pair.server.receive_urgent(far, false), Ok(b'!'));
    assert_eq!([(); 2].map(|()| pair.server.receive(far, 9, false).unwrap().0), [&b"abc"[..], b"de"]);
}

#[test]
fn a_socket_that_has_dialled_cannot_listen() {
    let pair = Pair::new(1);
    let socket = pair.dial();
    pair.pass(SECOND);
    assert_eq!(pair.outcome(socket), Err(Errno::CONNREFUSED));
    assert_eq!(pair.client.listen(socket, 9), Err(Errno::INVAL));
}

#[test]
fn a_link_that_drops_in_either_direction_leaves_a_connection_unanswered_until_it_heals_or_times_out() {
    for link in [(1, 2), (2, 1)] {
        let pair = Pair::new(1);
        let listener = pair.listen(false).unwrap();
        pair.cut(&[link], Some(Cut::Drop));
        let first = pair.dial();
        pair.pass(SECOND * 126);
        let second = pair.dial();
        assert_eq!(
            (pair.outcome(first), pair.server.accept(listener)),
            (Err(Errno::ALREADY), Err(Errno::AGAIN))
        );
        pair.pass(SECOND * 2);
        pair.cut(&[link], None);
        assert_eq!((pair.outcome(first), pair.outcome(second)), (Err(Errno::TIMEDOUT), Err(Errno::ALREADY)));
        pair.pass(SECOND * 2);
        assert_eq!(pair.outcome(second), Ok(()));
    }
}

#[test]
fn a_one_way_partition_lets_data_through_until_the_missing_acknowledgements_fill_the_buffer() {
    let pair = Pair::new(1);
    let (near, far) = pair.connect(pair.listen(false).unwrap());
    pair.client.set(near, Setting::SendBuffer(9));
    pair.cut(&[(2, 1)], Some(Cut::Drop));
    assert_eq!(
        (pair.client.send(near, b"0123456789", None), pair.server.send(far, b"held", None)),
        (Ok(9), Ok(4))
    );
    pair.pass(SECOND);
    assert_eq!(pair.server.receive(far, 99, false).unwrap().0, b"012345678");
    assert_eq!((pair.client.events(near), pair.client.send(near, b"9", None)), (0, Err(Errno::AGAIN)));
    pair.client.take_wakes();
    pair.cut(&[(2, 1)], None);
    pair.pass(SECOND);
    assert!(pair.client.take_wakes().contains(&(near, WRITABLE)));
    assert_eq!(pair.client.receive(near, 99, false).unwrap().0, b"held");
}

#[test]
fn time_wait_keeps_a_port_for_a_minute_unless_it_is_reused_or_the_host_reboots() {
    for (reuses, seconds, reboots, is_free) in
        [(false, 59, false, false), (false, 61, false, true), (true, 1, false, true), (false, 1, true, true)]
    {
        let pair = Pair::new(1);
        let listener = pair.listen(reuses).unwrap();
        let (near, far) = pair.connect(listener);
        pair.server.close(listener);
        pair.server.close(far);
        pair.pass(SECOND);
        pair.client.close(near);
        pair.pass(SECOND * seconds);
        if reboots {
            pair.network.borrow_mut().reboot(2);
        }
        assert_eq!(pair.listen(reuses).is_ok(), is_free, "{reuses} {seconds} {reboots}");
    }
}

#[test]
fn a_kill_cuts_a_split_write_even_if_the_connection_has_been_closed() {
    let pair = Pair::new(1);
    let (near, far) = pair.connect(pair.listen(false).unwrap());
    pair.network.borrow_mut().change_links([(1, 2)], |_, faults| faults.is_split = true);
    pair.client.send(near, b"ab", None).unwrap();
    pair.client.close(near);
    pair.pass(Duration::from_micros(1));
    pair.network.borrow_mut().interrupt_writes(1);
    pair.pass(SECOND);
    assert_eq!([(); 2].map(|()| pair.server.receive(far, 9, false).unwrap().0), [&b"a"[..], b""]);
}

#[test]
fn an_abortive_close_discards_what_a_partition_holds() {
    let pair = Pair::new(1);
    let (near, far) = pair.connect(pair.listen(false).unwrap());
    pair.cut(&[(1, 2)], Some(Cut::Drop));
    pair.client.send(near, b"lost", None).unwrap();
    pair.client.set(near, Setting::LingerSeconds(Some(0)));
    pair.client.close(near);
    pair.pass(SECOND);
    pair.cut(&[(1, 2)], None);
    pair.server.send(far, b"hello", None).unwrap();
    pair.pass(SECOND);
    assert_eq!(pair.server.receive(far, 9, false), Err(Errno::CONNRESET));
}

#[test]
fn an_unfinished_handshake_holds_no_port() {
    let pair = Pair::new(1);
    let listener = pair.listen(false).unwrap();
    pair.network.borrow_mut().change_links([(2, 1)], |_, faults| faults.delay = SECOND * 9);
    pair.dial();
    pair.pass(SECOND);
    pair.server.close(listener);
    assert!(pair.listen(false).is_ok());
}

/// Makes random calls, and returns their results. With `is_faulty`, there are faults and no pauses between
/// the calls. In the end nothing may be left of the sockets.
fn random_calls(seed: u64, client_host: u32, is_faulty: bool) -> Vec<String> {
    let (pair, mut rng, mut results) = (Pair::new(client_host), Rng::new(seed), Vec::new());
    let mut listener = pair.listen(true).unwrap();
    let mut open = vec![(&pair.client, pair.dial())];
    for _ in 0..80 {
        pair.pass(if is_faulty { Duration::from_micros(1 + rng.below(300)) } else { SECOND / 10 });
        results.push(format!("{:?}", open.iter().map(|&(side, id)| side.events(id)).collect::<Vec<_>>()));
        let (place, link) = (rng.index(open.len()), [(1, 2), (2, 1)][rng.index(2)]);
        let (side, id) = open[place];
        match rng.below(if is_faulty { 23 } else { 10 }) {
            0 => open.push((&pair.client, pair.dial())),
            1 | 2 => open.extend(pair.server.accept(listener).map(|id| (&pair.server, id))),
            3 | 4 => results.push(format!("{:?}", side.send(id, b"data", None))),
            5 | 6 => results.push(format!("{:?}", side.receive(id, 5, false))),
            7 => results.push(format!("{:?}", side.shut_down(id, rng.below(2) == 0, true))),
            8 if open.len() > 1 => side.close(open.remove(place).1),
            9 => results
                .push(format!("{:?}", side.connect(id, (rng.below(3) > 0 || !is_faulty).then_some(SERVER)))),
            10 | 11 => pair.cut(&[link], [None, None, Some(Cut::Drop), Some(Cut::Reject)][rng.index(4)]),
            12 => pair.network.borrow_mut().reset(|_| true),
            13 => pair.network.borrow_mut().lose_held_data(link.0),
            14 => pair.network.borrow_mut().interrupt_writes(link.0),
            15 => pair.network.borrow_mut().change_links([link], |_, faults| faults.is_split ^= true),
            16 => {
                side.set(id, Setting::KeepAliveIdle(SECOND));
                side.set(id, Setting::KeepAlive(true));
                side.set(id, Setting::ReceiveBuffer(3));
            }
            17 => side.set(id, Setting::UserTimeout(Some(SECOND))),
            18 => pair.pass(SECOND / 8 * (1 << rng.below(12))),
            19 => pair.network.borrow_mut().skip_backoffs(),
            20 => {
                pair.network.borrow_mut().power_off(2);
                let lost = open.extract_if(.., |(side, _)| std::ptr::eq(*side, &raw const pair.server));
                lost.map(|(_, id)| id).chain([listener]).for_each(|id| pair.server.close(id));
                open.push((&pair.client, pair.dial()));
                pair.pass(Duration::from_micros(1 << rng.below(24)));
                pair.network.borrow_mut().power_on(2);
                listener = pair.listen(true).unwrap();
            }
            21 => pair.network.borrow_mut().park([link]),
            22 => pair.network.borrow_mut().unpark([link]),
            _ => {}
        }
    }
    for (side, id) in open.into_iter().chain([(&pair.server, listener)]) {
        side.close(id);
    }
    pair.cut(&[(1, 2), (2, 1)], None);
    pair.network.borrow_mut().unpark([(1, 2), (2, 1)]);
    pair.pass(SECOND * 200);
    let network = pair.network.borrow();
    let left: Vec<_> = network.sockets.iter().map(|(id, it)| (id, it.state, it.other)).collect();
    assert!(
        network.sockets.is_empty() && network.bound.is_empty() && network.next_due().is_none(),
        "seed {seed}: {left:?}"
    );
    results
}

#[test]
fn a_connection_between_hosts_behaves_as_one_within_a_host_once_its_packets_have_arrived() {
    for seed in 0..300 {
        assert_eq!(random_calls(seed, 1, false), random_calls(seed, 2, false), "seed {seed}");
    }
}

#[test]
fn no_order_of_calls_and_faults_leaves_a_socket_behind() {
    for seed in 0..2000 {
        random_calls(seed, 1, true);
    }
}

#[test]
fn nobody_notices_the_death_of_a_labs_server_before_its_last_message_has_arrived() {
    for seed in 0..100 {
        let network = Rc::new(RefCell::new(Network::new(seed)));
        let [dying, told, other] = [0, 1, 2].map(|host| {
            network.borrow_mut().add_host(host, None);
            Interface::of_program(&network, host)
        });
        let pair = Pair { network, client: dying, server: told };
        let [to_other, to_told] = [(&other, 3002), (&pair.server, 3001)].map(|(peer, port)| {
            let (address, listener) =
                ((Ipv4Addr::LOCALHOST, port).into(), peer.open(Protocol::Tcp, false).unwrap());
            peer.bind(listener, address).and_then(|()| peer.listen(listener, 9)).unwrap();
            let near = pair.client.open(Protocol::Tcp, false).unwrap();
            let _ = pair.client.connect(near, Some(address));
            pair.pass(SECOND);
            (near, peer.accept(listener).unwrap())
        });
        pair.client.send(to_told.0, b"last", None).unwrap();
        pair.client.close(to_other.0);
        pair.client.close(to_told.0);
        while other.receive(to_other.1, 9, false) == Err(Errno::AGAIN) {
            pair.pass(Duration::from_micros(20));
        }
        assert_eq!(pair.server.receive(to_told.1, 9, false).unwrap().0, b"last", "{seed}");
    }
}
