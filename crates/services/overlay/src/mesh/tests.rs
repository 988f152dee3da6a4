//! A property test that interleaves the traffic of two meshes arbitrarily, in both wire formats. A mesh
//! manages the links of one node.

use std::collections::VecDeque;

use ovid_agent::PortId;
use proptest::prelude::*;

use super::*;
use crate::wire::Identity;
use crate::{BroadcastMessage, Dialect};

type Msg = BroadcastMessage<BoxAddress>;

/// Two meshes and the connections between them.
struct Pair {
    meshes: [Mesh<Msg>; 2],
    /// Each side's current link, according to its events.
    up: [Option<Epoch>; 2],
    /// Pending dials, as (dialling side, token).
    dials: Vec<(usize, u64)>,
    /// The items in flight to each end of each connection. A closed end has `None`.
    ends: Vec<[Option<VecDeque<Item>>; 2]>,
    /// For each connection, the side that will accept it. That side learns of the connection when the first
    /// bytes arrive, and the entry is then cleared.
    accepting: Vec<Option<usize>>,
    /// The number of messages that each side has received.
    received: [u32; 2],
}

enum Item {
    /// The dial with this token has succeeded.
    Opened(u64),
    Bytes(Bytes),
    Closed,
}

const NOW: Time = Time::ZERO;

fn address(side: usize) -> BoxAddress {
    BoxAddress::new(([10, 0, 0, 1], 1000 + u16::try_from(side).expect("0 or 1")).into())
}

/// The number of bytes at the start of a connection that never reach the mesh. They name the service on a
/// shared port, and a real server consumes them itself.
fn name_bytes(dialect: Dialect) -> usize {
    if dialect == Dialect::Own { 8 } else { 0 }
}

impl Pair {
    fn new(dialect: Dialect) -> Self {
        let meshes = [0, 1].map(|side| {
            let identity = Identity {
                me: address(side),
                life: side as u64,
                overlay: "test".to_owned(),
                message_bytes_max: 1 << 20,
                one_shot_bytes_max: 1 << 10,
            };
            Mesh::new(address(side), dialect.format(identity), false, 0)
        });
        Self {
            meshes,
            up: [None, None],
            dials: Vec::new(),
            ends: Vec::new(),
            accepting: Vec::new(),
            received: [0, 0],
        }
    }

    fn link(&mut self, side: usize) {
        self.meshes[side].link(address(1 - side));
        self.settle(side);
    }

    fn unlink(&mut self, side: usize) {
        self.meshes[side].unlink(address(1 - side));
        self.settle(side);
    }

    /// Applies one mesh's requests and checks the order of its events.
    fn settle(&mut self, side: usize) {
        while let Some(event) = self.meshes[side].next_event() {
            match event {
                LinkEvent::Up(peer, epoch) => {
                    assert_eq!(self.up[side], None, "a second link");
                    self.up[side] = Some(epoch);
                    // A real node sends a request as soon as its link is up.
                    self.meshes[side].send(peer, Message::Control(Control::Join));
                }
                LinkEvent::Down(_, _, Why::Unreachable) => assert_eq!(self.up[side], None),
                LinkEvent::Down(_, epoch, _) => assert_eq!(self.up[side].take(), Some(epoch)),
                LinkEvent::Found(_) => panic!("no name was looked up"),
            }
        }
        while let Some(request) = self.meshes[side].next_request() {
            match request {
                NetworkRequest::Connect { token, .. } => self.dials.push((side, token)),
                NetworkRequest::Frames { conn, bytes } => self.put(side, conn, Item::Bytes(bytes)),
                NetworkRequest::HangUp { conn } => {
                    self.put(side, conn, Item::Closed);
                    self.ends[(conn.0 / 2) as usize][side] = None;
                }
                other => panic!("{other:?}"),
            }
        }
    }

    fn put(&mut self, side: usize, conn: Conn, item: Item) {
        let ends = &mut self.ends[(conn.0 / 2) as usize];
        if ends[side].is_some()
            && let Some(other) = &mut ends[1 - side]
        {
            other.push_back(item);
        }
    }

    /// Delivers one pending item or dial. Returns `false` if there are none.
    fn deliver(&mut self, choice: usize, name_bytes: usize) -> bool {
        let has_items = |end: &Option<VecDeque<Item>>| end.as_ref().is_some_and(|items| !items.is_empty());
        let waiting: Vec<(usize, usize)> = (0..self.ends.len())
            .flat_map(|connection| [(connection, 0), (connection, 1)])
            .filter(|(connection, side)| has_items(&self.ends[*connection][*side]))
            .collect();
        let count = waiting.len() + self.dials.len();
        if count == 0 {
            return false;
        }
        let choice = choice % count;
        let Some(&(connection, side)) = waiting.get(choice) else {
            let (side, token) = self.dials.remove(choice - waiting.len());
            let mut ends = [Some(VecDeque::new()), Some(VecDeque::new())];
            ends[side] = Some(VecDeque::from([Item::Opened(token)]));
            self.accepting.push(Some(1 - side));
            self.ends.push(ends);
            return true;
        };
        let conn = Conn((connection * 2 + side) as u64);
        let item = self.ends[connection][side].as_mut().and_then(VecDeque::pop_front);
        match item.expect("the queue is not empty") {
            Item::Opened(token) => {
                self.meshes[side].opened(NOW, conn, Opening::Dialled(token));
                self.read(side, conn, &[]);
            }
            Item::Bytes(mut bytes) => {
                // Like a real server, strip the service name before reporting an incoming connection.
                if self.accepting[connection].take_if(|accepting| *accepting == side).is_some() {
                    self.meshes[side].opened(NOW, conn, Opening::Accepted(PortId(0)));
                    bytes = bytes.slice(name_bytes..);
                }
                self.read(side, conn, &bytes);
            }
            Item::Closed => {
                self.ends[connection][side] = None;
                self.meshes[side].closed(conn, Why::Closed);
            }
        }
        self.settle(side);
        true
    }

    fn read(&mut self, side: usize, conn: Conn, mut bytes: &[u8]) {
        while let Some(received) = self.meshes[side].read(conn, &mut bytes) {
            if let Received::Message(..) = received {
                assert!(self.up[side].is_some(), "a message without a link");
                self.received[side] += 1;
            }
            self.settle(side);
        }
        assert!(bytes.is_empty() || !self.meshes[side].connections.contains_key(&conn));
    }
}

proptest! {
    #[test]
    fn both_ends_agree_on_their_link_whatever_the_order(
        own: bool,
        steps in proptest::collection::vec((0..10_usize, any::<usize>()), 0..60),
        last in 0..2_usize,
    ) {
        let dialect = if own { Dialect::Own } else { Dialect::GenHypar };
        let (mut pair, name_bytes) = (Pair::new(dialect), name_bytes(dialect));
        for (step, choice) in steps {
            match step {
                0 | 1 => pair.link(step),
                2 | 3 => pair.unlink(step - 2),
                _ => drop(pair.deliver(choice, name_bytes)),
            }
        }
        while pair.deliver(0, name_bytes) {}
        prop_assert_eq!(pair.up[0].is_some(), pair.up[1].is_some());
        // Afterwards, either side can still establish a link.
        pair.link(last);
        while pair.deliver(0, name_bytes) {}
        prop_assert!(pair.up[0].is_some() && pair.up[1].is_some());
        prop_assert!(pair.received.into_iter().any(|count| count > 0), "no message arrived on the link");
    }
}
