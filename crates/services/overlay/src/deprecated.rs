//! Deprecated aliases for the function and method names of version 0.1.

use ovid_agent::grid::BoxAddress;
use ovid_agent::time::Time;
use ovid_agent::wire::HyparFrame;
use ovid_agent::{WireError, renamed_methods};

use crate::wire::gen_hypar;
use crate::{
    Broadcast, Control, HyParView, Id, Layer, Message, Net, Node, OverlayEvent, Plain, ServerTable, Service,
};

#[deprecated = "use a `LinkedNode` with the dialect of gen_hypar"]
pub fn decode_hypar<M: Plain>(frame: HyparFrame<'_>) -> Result<Message<BoxAddress, M>, WireError> {
    gen_hypar::decode(frame)
}

#[deprecated = "use a `LinkedNode` with the dialect of gen_hypar"]
pub fn encode_hypar<M: Plain>(me: BoxAddress, message: &Message<BoxAddress, M>, bytes: &mut Vec<u8>) -> bool {
    let frame = match message {
        Message::Payload(message) => message.plain().map(HyparFrame::Message),
        Message::Control(control) => gen_hypar::frame_of(me, control),
    };
    frame.map(|frame| frame.encode(bytes)).is_some()
}

#[deprecated = "use a `LinkedNode` with the dialect of gen_hypar"]
pub fn hypar_sender(frame: &HyparFrame<'_>) -> Result<Option<BoxAddress>, WireError> {
    gen_hypar::sender_of(frame)
}

impl<I: Id> Broadcast<I> {
    renamed_methods! { next_news = next_event(self: &mut Self) -> Option<OverlayEvent<I>>; }
}

impl<I: Id> Control<I> {
    renamed_methods! { kind = kind_name(self: &Self) -> &'static str; }
}

impl<I: Id> HyParView<I> {
    renamed_methods! {
        heard = accept_payload(self: &mut Self, now: Time, from: I) -> bool;
        received_by_post = received_one_shot(self: &mut Self, now: Time, control: Control<I>);
    }
}

impl<I: Id, L: Layer<I>> Node<I, L> {
    renamed_methods! {
        received_by_post =
            received_one_shot(self: &mut Self, now: Time, control: Control<I>, net: &mut impl Net<I, L::Msg>);
    }
}

impl<I: Id> Service<I> {
    renamed_methods! {
        census = table(self: &Self) -> &ServerTable<I>;
        next_news = next_event(self: &mut Self) -> Option<OverlayEvent<I>>;
    }
}
