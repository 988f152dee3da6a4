//! Keeps a replica that differs from its leader away from its clients, so that they turn to another replica.
//! The service keeps running, because the exclusion may end, and does not need to know about it.

use ovid_agent::{Agent, HttpResponse, Input, NetworkEvent, NetworkRequest, Outbox, Output};

use super::{Replicated, ReplicatedLog};

pub(super) const EXCLUDED: &str = "this replica's data differs from its leader's: try another server";

impl<L: ReplicatedLog, A: Agent> Replicated<L, A> {
    /// Turns `input` away if it is a request. Returns whether it was one.
    pub(super) fn refuse_request(input: &Input<'_, A::Msg>, out: &mut Outbox<<Self as Agent>::Msg>) -> bool {
        match input {
            Input::Message { .. } | Input::Lines { .. } | Input::Outside(NetworkEvent::Datagram { .. }) => {}
            Input::Outside(NetworkEvent::HttpRequest { exchange, .. }) => {
                out.respond(*exchange, HttpResponse::error(503, EXCLUDED));
            }
            Input::Outside(
                NetworkEvent::Frames { conn, .. }
                | NetworkEvent::Lines { conn, .. }
                | NetworkEvent::Bytes { conn, .. },
            ) => out.outside(NetworkRequest::HangUp { conn: *conn }),
            _ => return false,
        }
        true
    }

    /// Withholds responses to earlier requests, and data that the service sends by itself. The outcome of
    /// such a request is unknown, so it is not refused.
    pub(super) fn withhold(output: Output<A::Msg>) -> Option<Output<A::Msg>> {
        match output {
            Output::Send { .. }
            | Output::Outside(
                NetworkRequest::Respond { .. }
                | NetworkRequest::HttpBody { .. }
                | NetworkRequest::Datagram { .. },
            ) => None,
            Output::Outside(NetworkRequest::Frames { conn, .. }) => {
                Some(Output::Outside(NetworkRequest::HangUp { conn }))
            }
            other => Some(other),
        }
    }
}
