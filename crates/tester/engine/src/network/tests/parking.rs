use ovid_stepper::net::{Errno, Network as _, Protocol, SocketId};

use super::{Pair, SECOND, SERVER};
use crate::links::Cut;

impl Pair {
    fn park(&self) {
        self.network.borrow_mut().park([(1, 2)]);
    }

    fn unpark(&self) {
        self.network.borrow_mut().unpark([(1, 2)]);
    }

    fn datagram_sockets(&self) -> (SocketId, SocketId) {
        let [near, far] = [&self.client, &self.server].map(|side| side.open(Protocol::Udp, false).unwrap());
        self.server.bind(far, SERVER).unwrap();
        (near, far)
    }

    fn received(&self, socket: SocketId) -> Result<Vec<u8>, Errno> {
        self.server.receive(socket, 99, false).map(|it| it.0)
    }
}

#[test]
fn a_parked_stream_keeps_its_order_and_leaves_the_other_direction_open() {
    let pair = Pair::new(1);
    let (near, far) = pair.connect(pair.listen(false).unwrap());
    pair.client.send(near, b"on the wire, ", None).unwrap();
    pair.park();
    pair.client.send(near, b"later", None).unwrap();
    pair.server.send(far, b"back", None).unwrap();
    pair.pass(SECOND * 60);
    assert_eq!(pair.received(far), Err(Errno::AGAIN));
    assert_eq!(pair.client.receive(near, 99, false).unwrap().0, b"back");
    pair.unpark();
    assert_eq!(pair.received(far).unwrap(), b"on the wire, later");
}

#[test]
fn a_cut_does_not_take_what_is_already_parked() {
    let pair = Pair::new(1);
    let (near, far) = pair.datagram_sockets();
    pair.park();
    for (bytes, cut) in [(b"old", None), (b"new", Some(Cut::Drop))] {
        pair.cut(&[(1, 2)], cut);
        pair.client.send(near, bytes, Some(SERVER)).unwrap();
        pair.pass(SECOND);
    }
    assert_eq!(pair.received(far), Err(Errno::AGAIN));
    pair.unpark();
    assert_eq!([(); 2].map(|()| pair.received(far)), [Ok(b"old".to_vec()), Err(Errno::AGAIN)]);
}

#[test]
fn a_reset_loses_what_is_parked() {
    let pair = Pair::new(1);
    let (near, far) = pair.connect(pair.listen(false).unwrap());
    let (sender, receiver) = pair.datagram_sockets();
    pair.park();
    pair.client.send(near, b"lost", None).unwrap();
    pair.client.send(sender, b"lost", Some(SERVER)).unwrap();
    pair.pass(SECOND);
    pair.network.borrow_mut().reset(|ends| ends == (2, 1));
    pair.unpark();
    pair.pass(SECOND);
    assert_eq!([far, receiver].map(|it| pair.received(it)), [Err(Errno::CONNRESET), Err(Errno::AGAIN)]);
    assert_eq!(pair.network.borrow().datagram_bytes, 0);
}

#[test]
fn a_connection_for_one_message_outlasts_the_parking_of_its_data() {
    let pair = Pair::new(1);
    let (near, far) = pair.connect(pair.listen(false).unwrap());
    pair.park();
    pair.client.send(near, b"message", None).unwrap();
    pair.client.close(near);
    pair.pass(SECOND * 10);
    pair.unpark();
    assert_eq!([(); 2].map(|()| pair.received(far).unwrap()), [&b"message"[..], b""]);
}
