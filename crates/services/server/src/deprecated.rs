//! Deprecated aliases for methods that were renamed after version 0.1.

use std::net::SocketAddr;

use ovid_agent::renamed_methods;
use ovid_agent::time::Time;

use crate::server::{ConnId, ListenerId, Outputs, Server};

impl Outputs {
    renamed_methods! { new_entrance = new_listener(self: &mut Self) -> ListenerId; }
}

impl Server {
    renamed_methods! {
        came_in =
            accepted_for_agent(self: &mut Self, port: ListenerId, peer: SocketAddr, now: Time) -> Option<ConnId>;
        held_up = write_blocked(self: &mut Self, conn: ConnId);
    }
}
