//! Feeds arbitrary bytes to the two ports of the original Herd's protocol (2012): a manager's port and a
//! node's control port.

use std::collections::VecDeque;

use ovid_agent::rng::Rng;
use ovid_agent::time::{Calendar, Time};
use ovid_agent::{Conn, NetworkEvent, NetworkRequest, Opening, PortId, Why};
use proptest::prelude::*;

use super::control::Memory;
use crate::dht::keys::{NodeKey, Scheme};
use crate::dht::{Dht, DhtSettings};
use crate::original::control::Control;
use crate::original::manager::Manager;

pub(super) const PORT: PortId = PortId(3);

/// The events of one client connection that delivers each element of `reads` as a separate read.
fn events(reads: &[Vec<u8>]) -> Vec<NetworkEvent<'_>> {
    let (conn, by, peer) = (Conn(1), Opening::Accepted(PORT), ([127, 0, 0, 1], 9).into());
    let mut events = vec![NetworkEvent::Opened { conn, by, peer }];
    events.extend(reads.iter().map(|bytes| NetworkEvent::Bytes { conn, bytes }));
    events.push(NetworkEvent::Closed { conn, why: Why::Closed });
    events
}

/// Generates reads that often resemble a request.
fn reads() -> impl Strategy<Value = Vec<Vec<u8>>> {
    let word = prop_oneof![
        Just("{\"command\": \"init\", \"data\": {\"groups\": ["),
        Just("{\"command\": \"ping\", \"data\": {\"ip\": \"a\", \"groups\": ["),
        Just("{\"update_local_data\": "),
        Just("{\"add_group\": "),
        Just("\"g<===>\""),
        Just("[\"\\ud800\"]"),
        Just("null"),
        Just("\"g\""),
        Just("]}}"),
        Just("}"),
        Just("\n"),
        Just("\n\n"),
    ];
    let read = prop_oneof![
        4 => word.prop_map(|word| word.as_bytes().to_vec()),
        1 => prop::collection::vec(any::<u8>(), 0..40),
    ];
    prop::collection::vec(read, 0..12)
}

proptest! {
    #[test]
    fn arbitrary_client_bytes_cause_no_panic(reads in reads()) {
        let at = ([127, 0, 0, 1], 1).into();
        let key = NodeKey::find(Scheme::StandIn, 0, [1; 32]);
        let mut table = Dht::new(DhtSettings::new(Vec::new(), Calendar::new(0)), key, Rng::new(1), Time::ZERO);
        let mut manager = Manager::new(Time::ZERO, (PORT, at), at, false, Calendar::new(0));
        let (mut control, mut node) = (Control::new(PORT, at), Memory::default());
        for event in events(&reads) {
            prop_assert!(manager.network(Time::ZERO, &event, &mut table));
            prop_assert!(control.network(Time::ZERO, &event, &mut node, &[]));
        }
        let requests: VecDeque<NetworkRequest> = std::iter::from_fn(|| control.next_request()).collect();
        let answers = requests.iter().filter(|request| matches!(request, NetworkRequest::Frames { .. }));
        prop_assert!(answers.count() <= 1);
    }
}
