//! Keeps a replica away from its clients while it differs from its leader, or while its log has lost data.
//! The service keeps running, because the exclusion may end, and does not need to know about it.

use ovid_agent::{Agent, HttpResponse, Input, NetworkEvent, NetworkRequest, Outbox, Output, Port, Refusal};

use super::{Replicated, ReplicatedLog, ReplicatedMessage};

pub(super) const EXCLUDED: &str = "this replica's data differs from its leader's: try another server";

/// Turns `input` away for the reason `why`, if it is a request. Returns whether it was one. `respond` gives
/// the response to another agent's message.
#[doc(hidden)]
pub fn refuse_request<I, O>(
    input: &Input<'_, I>,
    why: &str,
    respond: impl FnOnce(Port, &I) -> Option<O>,
    out: &mut Outbox<O>,
) -> bool {
    match input {
        Input::Message { from, port, message } => {
            if let Some(response) = respond(*port, message) {
                out.send(*from, response);
            }
        }
        Input::Lines { .. } | Input::Outside(NetworkEvent::Datagram { .. }) => {}
        Input::Outside(NetworkEvent::HttpRequest { exchange, .. }) => {
            out.respond(*exchange, HttpResponse::error(503, why));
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

impl<L: ReplicatedLog, A: Agent> Replicated<L, A> {
    pub(super) fn is_excluded(&self) -> bool {
        self.log.is_excluded() || self.log.loss().is_some()
    }

    /// What the clients of an excluded replica are told.
    pub(super) fn exclusion(&self) -> String {
        self.log.loss().map_or(EXCLUDED.to_owned(), |why| Refusal::Failed(why.to_owned()).to_string())
    }

    /// Turns `input` away if it is a request. Returns whether it was one.
    pub(super) fn turn_away(
        &self,
        input: &Input<'_, A::Msg>,
        out: &mut Outbox<<Self as Agent>::Msg>,
    ) -> bool {
        let why = self.exclusion();
        // The other replicas of a diverged one still serve, and a front turns to them if it gets no response.
        let respond = |port, request: &_| {
            let response = self.log.loss().and_then(|_| self.service.failure_response(port, request, &why));
            response.map(ReplicatedMessage::Service)
        };
        refuse_request(input, &why, respond, out)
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
