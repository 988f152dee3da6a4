//! The wire format of `gen_hypar`, an Erlang implementation of `HyParView`, so that its nodes and ours can
//! form one overlay.
//!
//! Both implementations follow the `HyParView` paper. The `gen_hypar` frames cannot express our extensions:
//! replies to `JOIN` and `JOINREPLY`, shuffle numbers, and the island names and probes that detect a split
//! overlay. These extensions are therefore omitted. Node ids are IPv4 addresses. A `gen_hypar` shuffle also
//! lists its origin as the first id, whereas our `Shuffle` has the origin only in a separate field.
//!
//! Only the dialling side identifies itself. An outgoing link is therefore up as soon as it is connected, and
//! an incoming link is up once its first frame, which identifies the peer, has arrived.

use std::net::{IpAddr, SocketAddr, SocketAddrV4};
use std::time::Duration;

use bytes::Bytes;
use ovid_agent::WireError;
use ovid_agent::grid::BoxAddress;
use ovid_agent::wire::{HYPAR_OPENER, HyparCutter, HyparFrame};

use super::{Arrival, Channel, Greeting, Identity, OneShot, WireFormat};
use crate::{BroadcastMessage, Control, Message, ServiceMessage};

/// The `gen_hypar` wire format for one node.
#[derive(Debug)]
pub(super) struct GenHypar {
    me: BoxAddress,
    frame_bytes_max: usize,
}

/// The codec state of one connection.
#[derive(Debug)]
struct Connection {
    me: BoxAddress,
    cutter: HyparCutter,
    turn: Turn,
    /// Whether the first frame, which states the connection's purpose, has yet to arrive.
    is_new: bool,
    /// Decoded items that `read` has yet to return: the handshake, then the first message.
    greeting: Option<Greeting>,
    first: Option<Control<BoxAddress>>,
}

/// Whose turn it is to send. The first frame states the connection's purpose. If that frame is a request, the
/// other side's next frame must be the reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Turn {
    /// Either side may send any regular link message.
    Free,
    /// This node has dialled but has not sent its first frame.
    Open,
    /// This node is waiting for the reply to its request.
    Asked,
    /// The peer is waiting for this node's reply.
    Answer,
}

/// How long a neighbour may leave queued bytes unread before it counts as stalled. Some nodes send no
/// keep-alives, so their failure to read is the only sign that they are frozen.
const STALL_TIMEOUT: Duration = Duration::from_secs(10);

impl GenHypar {
    pub(super) fn new(identity: &Identity) -> Self {
        Self { me: identity.me, frame_bytes_max: identity.message_bytes_max }
    }
}

impl<M: Plain> WireFormat<M> for GenHypar {
    fn accept(&self) -> Box<dyn Channel<M>> {
        let cutter = HyparCutter::accepted(self.frame_bytes_max);
        let (greeting, first) = (None, None);
        Box::new(Connection { me: self.me, cutter, turn: Turn::Free, is_new: true, greeting, first })
    }

    fn dial(&self, peer: BoxAddress) -> (Box<dyn Channel<M>>, Bytes) {
        let cutter = HyparCutter::dialled(self.frame_bytes_max);
        let greeting = Some(Greeting::Link { from: peer, life: NO_LIFE });
        let connection =
            Connection { me: self.me, cutter, turn: Turn::Open, is_new: false, greeting, first: None };
        (Box::new(connection), Bytes::from_static(HYPAR_OPENER))
    }

    fn find(&self) -> Option<(Box<dyn Channel<M>>, Bytes)> {
        None
    }

    /// In this format, only shuffle replies are sent over a connection of their own.
    fn one_shot_connection(&self, message: &OneShot<'_>) -> Option<Bytes> {
        let OneShot::Control(control) = message else { return None };
        let mut bytes = HYPAR_OPENER.to_vec();
        frame_of(self.me, control)?.encode(&mut bytes);
        Some(bytes.into())
    }

    fn reaches(&self, ip: IpAddr) -> bool {
        ip.is_ipv4()
    }

    fn has_broadcasts(&self) -> bool {
        false
    }

    fn stuck_after(&self) -> Option<Duration> {
        Some(STALL_TIMEOUT)
    }
}

impl<M: Plain> Channel<M> for Connection {
    fn read(&mut self, bytes: &mut &[u8]) -> Result<Option<Arrival<M>>, WireError> {
        if let Some(greeting) = self.greeting.take() {
            return Ok(Some(Arrival::Greeting(greeting)));
        }
        if let Some(control) = self.first.take() {
            return Ok(Some(match control {
                Control::ShuffleReply { .. } => Arrival::Control(control),
                control => Arrival::Message(Message::Control(control)),
            }));
        }
        let frame = self.cutter.cut(bytes).map_err(|error| WireError::new(error.to_string()))?;
        let Some(frame) = frame else { return Ok(None) };
        match frame {
            HyparFrame::Neighbour { .. } => self.turn = Turn::Answer,
            HyparFrame::Answer { .. } => self.turn = Turn::Free,
            _ => {}
        }
        if !std::mem::take(&mut self.is_new) {
            return Ok(Some(decode::<M>(frame).map_or_else(Arrival::Malformed, Arrival::Message)));
        }
        let greeting = match sender_of(&frame)? {
            Some(from) => Greeting::Link { from, life: NO_LIFE },
            None => Greeting::OneShot { from: None },
        };
        if let Message::Control(control) = decode::<M>(frame)? {
            self.first = Some(control);
        }
        Ok(Some(Arrival::Greeting(greeting)))
    }

    fn pending_bytes(&self) -> usize {
        self.cutter.pending_bytes()
    }

    fn welcome(&mut self) -> Option<Bytes> {
        None
    }

    /// Explicitly declines the peer's pending neighbour request. Otherwise, if both sides have sent a
    /// request, the Erlang node could list this node as its neighbour twice, and would then crash on losing
    /// either link.
    fn refusal(&mut self) -> Option<Bytes> {
        (self.turn == Turn::Answer).then(|| bytes_of(&HyparFrame::Answer { accept: false }))
    }

    /// Encodes a message. A neighbour request is dropped unless it is the first frame on a link that this
    /// node dialled. That is harmless: when two nodes send each other requests simultaneously, only one link
    /// survives, and the answer to the request on that link serves for both.
    fn message(&mut self, message: &Message<BoxAddress, M>) -> Option<Bytes> {
        let frame = match message {
            Message::Payload(message) => message.plain().map(HyparFrame::Message),
            Message::Control(control) => frame_of(self.me, control),
        }?;
        self.turn = match (self.turn, &frame) {
            (Turn::Open, HyparFrame::Neighbour { .. }) => {
                self.cutter.expect_answer();
                Turn::Asked
            }
            (Turn::Open, HyparFrame::Join(_) | HyparFrame::JoinReply(_))
            | (Turn::Answer, HyparFrame::Answer { .. }) => Turn::Free,
            (Turn::Free, frame) if belongs_on_a_link(frame) => Turn::Free,
            _ => return None,
        };
        Some(bytes_of(&frame))
    }

    fn one_shot(&mut self, _: &OneShot<'_>) -> Option<Bytes> {
        None
    }

    fn awaits_answer(&self) -> bool {
        self.turn == Turn::Asked
    }

    fn owes_answer(&self) -> bool {
        self.turn == Turn::Answer
    }
}

/// Whether a frame may be sent at any time on a link, as opposed to opening a connection or replying.
fn belongs_on_a_link(frame: &HyparFrame<'_>) -> bool {
    match frame {
        HyparFrame::Message(_)
        | HyparFrame::ForwardJoin { .. }
        | HyparFrame::Shuffle { .. }
        | HyparFrame::Disconnect
        | HyparFrame::KeepAlive => true,
        HyparFrame::Join(_)
        | HyparFrame::JoinReply(_)
        | HyparFrame::Neighbour { .. }
        | HyparFrame::Answer { .. }
        | HyparFrame::ShuffleReply { .. } => false,
    }
}

fn bytes_of(frame: &HyparFrame<'_>) -> Bytes {
    let mut bytes = Vec::new();
    frame.encode(&mut bytes);
    bytes.into()
}

/// A message of the layer above the membership protocol. A message is *plain* if it consists only of raw
/// bytes for one neighbour. Plain messages are the only payloads that `gen_hypar` supports.
pub trait Plain: Sized {
    /// The raw bytes, or `None` if the message is not a plain payload.
    fn plain(&self) -> Option<&[u8]>;

    /// Wraps raw bytes received from a neighbour.
    fn from_plain(bytes: &[u8]) -> Self;
}

/// Of the broadcast protocol's messages, `gen_hypar` nodes understand only `Direct`.
impl<I> Plain for BroadcastMessage<I> {
    fn plain(&self) -> Option<&[u8]> {
        if let Self::Direct(bytes) = self { Some(bytes) } else { None }
    }

    fn from_plain(bytes: &[u8]) -> Self {
        Self::Direct(Bytes::copy_from_slice(bytes))
    }
}

impl<I> Plain for ServiceMessage<I> {
    fn plain(&self) -> Option<&[u8]> {
        if let Self::Broadcast(message) = self { message.plain() } else { None }
    }

    fn from_plain(bytes: &[u8]) -> Self {
        Self::Broadcast(BroadcastMessage::from_plain(bytes))
    }
}

/// Decodes a frame. An error means that the peer sent invalid data.
pub(crate) fn decode<M: Plain>(frame: HyparFrame<'_>) -> Result<Message<BoxAddress, M>, WireError> {
    Ok(Message::Control(match frame {
        HyparFrame::Message(payload) => return Ok(Message::Payload(M::from_plain(payload))),
        HyparFrame::Join(_) => Control::Join,
        HyparFrame::JoinReply(_) => Control::JoinReply,
        HyparFrame::Neighbour { high, .. } => Control::Neighbour { high },
        HyparFrame::Answer { accept } => Control::NeighbourReply { accept },
        HyparFrame::ForwardJoin { joiner, ttl } => Control::ForwardJoin { joiner: reachable(joiner)?, ttl },
        HyparFrame::Shuffle { origin, ttl, ids } => {
            let origin = reachable(origin)?;
            let ids = all_reachable(&ids).filter(|id| *id != origin).collect();
            Control::Shuffle { origin, number: NO_NUMBER, ttl, ids }
        }
        HyparFrame::ShuffleReply { ids } => {
            Control::ShuffleReply { number: NO_NUMBER, ids: all_reachable(&ids).collect() }
        }
        HyparFrame::Disconnect => Control::Disconnect,
        HyparFrame::KeepAlive => Control::KeepAlive(None),
    }))
}

/// The sender of a frame, if the frame names one. The first frame of a link always does. An error means that
/// the peer sent invalid data.
pub(crate) fn sender_of(frame: &HyparFrame<'_>) -> Result<Option<BoxAddress>, WireError> {
    match frame {
        HyparFrame::Join(sender)
        | HyparFrame::JoinReply(sender)
        | HyparFrame::Neighbour { asker: sender, .. } => reachable(*sender).map(Some),
        _ => Ok(None),
    }
}

/// The placeholder shuffle number, because the frames have no field for it.
const NO_NUMBER: u32 = 0;
/// The placeholder for `life` (the id that changes when a node restarts), because the frames have no field
/// for it.
const NO_LIFE: u64 = 0;

pub(crate) fn frame_of(me: BoxAddress, control: &Control<BoxAddress>) -> Option<HyparFrame<'static>> {
    Some(match control {
        Control::Join => HyparFrame::Join(v4(me)?),
        Control::ForwardJoin { joiner, ttl } => HyparFrame::ForwardJoin { joiner: v4(*joiner)?, ttl: *ttl },
        Control::JoinReply => HyparFrame::JoinReply(v4(me)?),
        Control::Neighbour { high } => HyparFrame::Neighbour { asker: v4(me)?, high: *high },
        Control::NeighbourReply { accept } => HyparFrame::Answer { accept: *accept },
        Control::Shuffle { origin, number: _, ttl, ids } => {
            let origin = v4(*origin)?;
            // The Erlang node treats the origin like any other id in the list, and replies with the same
            // number of ids.
            let ids = std::iter::once(origin).chain(ids.iter().copied().filter_map(v4)).collect();
            HyparFrame::Shuffle { origin, ttl: *ttl, ids }
        }
        Control::ShuffleReply { number: _, ids } => {
            HyparFrame::ShuffleReply { ids: ids.iter().copied().filter_map(v4).collect() }
        }
        Control::Disconnect => HyparFrame::Disconnect,
        Control::KeepAlive(_) => HyparFrame::KeepAlive,
        Control::Probe { .. }
        | Control::Ping { .. }
        | Control::Pong { .. }
        | Control::Optimise { .. }
        | Control::Replace { .. }
        | Control::ReplaceReply { .. }
        | Control::Switch { .. } => return None,
    })
}

fn v4(id: BoxAddress) -> Option<SocketAddrV4> {
    match id.socket() {
        SocketAddr::V4(address) => Some(address),
        SocketAddr::V6(_) => None,
    }
}

fn reachable(id: SocketAddrV4) -> Result<BoxAddress, WireError> {
    let is_valid = id.port() != 0 && !id.ip().is_unspecified();
    is_valid
        .then(|| BoxAddress::new(id.into()))
        .ok_or_else(|| WireError::new(format!("{id} is not the address of a node")))
}

/// The ids that are valid node addresses.
fn all_reachable(ids: &[SocketAddrV4]) -> impl Iterator<Item = BoxAddress> {
    ids.iter().filter_map(|id| reachable(*id).ok())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Island;

    type Msg = Message<BoxAddress, Letters>;

    /// A test message that counts as plain (see `Plain`) only if it consists of letters.
    #[derive(Debug, PartialEq, Eq)]
    struct Letters(Vec<u8>);

    impl Plain for Letters {
        fn plain(&self) -> Option<&[u8]> {
            self.0.iter().all(u8::is_ascii_alphabetic).then_some(&self.0)
        }

        fn from_plain(bytes: &[u8]) -> Self {
            Self(bytes.to_vec())
        }
    }

    fn address(port: u16) -> BoxAddress {
        BoxAddress::new(SocketAddr::from(([10, 0, 0, 1], port)))
    }

    /// Round-trips `message` as sent by node 7. Returns the sender, if the frame names one, and the decoded
    /// message.
    fn round_trip(message: &Msg) -> Option<(Option<BoxAddress>, Msg)> {
        let frame = match message {
            Message::Payload(letters) => letters.plain().map(HyparFrame::Message),
            Message::Control(control) => frame_of(address(7), control),
        };
        let mut bytes = bytes_of(&frame?).to_vec();
        let mut cutter = HyparCutter::dialled(1000);
        match message {
            Message::Control(
                Control::Join | Control::JoinReply | Control::Neighbour { .. } | Control::ShuffleReply { .. },
            ) => {
                cutter = HyparCutter::accepted(1000);
                bytes.splice(..0, *HYPAR_OPENER);
            }
            Message::Control(Control::NeighbourReply { .. }) => cutter.expect_answer(),
            _ => {}
        }
        let frame = cutter.cut(&mut &bytes[..]).expect("a frame").expect("the frame is complete");
        let sender = sender_of(&frame).expect("reachable");
        Some((sender, decode(frame).expect("understood")))
    }

    #[test]
    fn messages_arrive_unchanged_and_name_their_sender_if_they_open_a_connection() {
        let opens = [Control::Join, Control::JoinReply, Control::Neighbour { high: true }];
        for control in opens.into_iter().chain([Control::Neighbour { high: false }]) {
            let message = Msg::Control(control);
            assert_eq!(round_trip(&message), Some((Some(address(7)), message)));
        }
        let ids: Box<[BoxAddress]> = [address(1), address(2)].into();
        for control in [
            Control::ForwardJoin { joiner: address(3), ttl: 6 },
            Control::NeighbourReply { accept: true },
            Control::NeighbourReply { accept: false },
            Control::Shuffle { origin: address(3), number: 0, ttl: 5, ids: ids.clone() },
            Control::ShuffleReply { number: 0, ids },
            Control::Disconnect,
            Control::KeepAlive(None),
        ] {
            let message = Msg::Control(control);
            assert_eq!(round_trip(&message), Some((None, message)));
        }
        let message = Msg::Payload(Letters(b"hello".to_vec()));
        assert_eq!(round_trip(&message), Some((None, message)));
    }

    #[test]
    fn data_without_a_field_in_gen_hypar_is_left_out() {
        assert_eq!(round_trip(&Msg::Payload(Letters(b"1".to_vec()))), None);
        let island = Island { root: address(1), beat: 2 };
        assert_eq!(round_trip(&Msg::Control(Control::Probe { origin: address(1), island })), None);
        let alive = round_trip(&Msg::Control(Control::KeepAlive(Some(island))));
        assert_eq!(alive, Some((None, Msg::Control(Control::KeepAlive(None)))));
        let v6: BoxAddress = "[2001:db8::1]:1".parse().expect("valid");
        assert_eq!(round_trip(&Msg::Control(Control::ForwardJoin { joiner: v6, ttl: 1 })), None);
        let ids = [v6, address(1)].into();
        let reply = round_trip(&Msg::Control(Control::ShuffleReply { number: 9, ids }));
        let ids = [address(1)].into();
        assert_eq!(reply, Some((None, Msg::Control(Control::ShuffleReply { number: 0, ids }))));
    }

    #[test]
    fn the_origin_is_the_first_id_of_a_gen_hypar_shuffle() {
        let me = SocketAddrV4::new([10, 0, 0, 1].into(), 7);
        let other = SocketAddrV4::new([10, 0, 0, 1].into(), 8);
        let nobody = SocketAddrV4::new([10, 0, 0, 1].into(), 0);
        let shuffle = Control::Shuffle { origin: address(7), number: 4, ttl: 5, ids: [address(8)].into() };
        let frame = frame_of(address(7), &shuffle).expect("gen_hypar has a frame for shuffles");
        assert_eq!(frame, HyparFrame::Shuffle { origin: me, ttl: 5, ids: vec![me, other] });
        let frame = HyparFrame::Shuffle { origin: me, ttl: 5, ids: vec![me, nobody, other] };
        let received: Msg = decode(frame).expect("understood");
        let ids = [address(8)].into();
        assert_eq!(received, Msg::Control(Control::Shuffle { origin: address(7), number: 0, ttl: 5, ids }));
    }

    #[test]
    fn a_sender_with_an_invalid_address_is_refused() {
        for text in ["10.0.0.1:0", "0.0.0.0:7"] {
            let id = text.parse().expect("an address");
            assert!(sender_of(&HyparFrame::Join(id)).is_err(), "{text}");
        }
    }
}
