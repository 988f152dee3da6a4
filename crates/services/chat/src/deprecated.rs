//! Deprecated aliases for methods that were renamed after version 0.1.

use std::net::SocketAddr;
use std::sync::MutexGuard;
use std::time::Duration;

use ovid_agent::time::Time;
use ovid_agent::{Conn, NetworkEvent, Outbox, RangeRows, Row, renamed_methods};

use crate::blocking::BlockingClient;
use crate::chaos::history::{Findings, History, InstanceId, MessageId};
use crate::chaos::plan::To;
use crate::chaos::user::{Phase, SharedState};
use crate::proto::{Message, Route};
use crate::service::client::{Client, ClientEvent};
use crate::service::{
    Clusters, Discovery, Messages, Place, ProposalResult, ReadRequest, Refused, ServerLoad, State,
};

impl Client {
    renamed_methods! {
        is_on = is_logged_in(self: &Self) -> bool;
        start_anew = start_new_instance(self: &mut Self, now: Time);
    }
}

impl BlockingClient {
    renamed_methods! { told = next_queued(self: &mut Self) -> Option<ClientEvent>; }
}

impl Clusters {
    renamed_methods! {
        reached_at = set_own_address(self: &mut Self, own: &str);
        outside = on_network_event<M>(
            self: &mut Self, now: Time, event: &NetworkEvent<'_>, state: &State,
            servers: impl FnOnce() -> Vec<ServerLoad>, out: &mut Outbox<M>
        ) -> bool;
        said = on_route<M>(self: &mut Self, conn: Conn, route: &Route, state: &State, out: &mut Outbox<M>);
        looked = on_rows<M>(self: &mut Self, rows: &RangeRows, state: &State, out: &mut Outbox<M>);
        settled = on_proposal_result<M>(
            self: &mut Self, now: Time, token: u64, result: ProposalResult<'_>, out: &mut Outbox<M>
        );
        take_news = take_servers_to_announce(self: &mut Self, now: Time) -> Option<Vec<(String, Vec<SocketAddr>)>>;
        news =
            add_servers<M>(self: &mut Self, now: Time, servers: Vec<(String, Vec<SocketAddr>)>, out: &mut Outbox<M>);
    }
}

impl Discovery {
    renamed_methods! { reached_at = set_own_address(self: &mut Self, own: &str); }
}

impl Refused {
    renamed_methods! { is_for_good = is_permanent(self: Self) -> bool; }
}

impl State {
    renamed_methods! { read_looked = finish_read(self: &Self, request: &ReadRequest, rows: &[Row]) -> Messages; }
}

impl History {
    renamed_methods! {
        is_well = is_clean(self: &Self) -> bool;
        judge = into_findings(self: Self) -> Findings;
        begins = start_client(self: &mut Self, user: usize, cluster: usize) -> InstanceId;
        ends = crash_client(self: &mut Self, id: InstanceId);
        writes = send(self: &mut Self, at: Duration, id: InstanceId, to: To, bytes: usize) -> (MessageId, String);
        alone = disconnected(self: &mut Self, at: Duration, id: InstanceId);
        leaves = left(self: &mut Self, at: Duration, id: InstanceId, moves: bool);
        got = received(self: &mut Self, id: InstanceId, place: Place, message: &Message);
        told_read = received_read_mark(self: &mut Self, id: InstanceId, user: &str, upto: Place);
        has_read = own_read_mark(self: &mut Self, id: InstanceId, upto: Place);
        guest = guest_returned(self: &mut Self);
        fault = add_violation(self: &mut Self, what: String);
    }
}

impl Findings {
    renamed_methods! { is_well = is_clean(self: &Self) -> bool; }
}

impl SharedState {
    renamed_methods! {
        book = history(self: &Self) -> MutexGuard<'_, History>;
        into_book = into_history(self: Self) -> History;
    }
}

impl Phase {
    #[doc(hidden)]
    #[deprecated = "use `End`"]
    #[expect(non_upper_case_globals, reason = "an alias for a renamed variant")]
    pub const Go: Self = Self::End;
}
