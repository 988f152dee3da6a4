//! Records events for digests, checkers and traces.

use bytes::Bytes;
use ovid_agent::grid::ServerId;
use ovid_agent::sorted::SortedMap;
use ovid_agent::wire::Cut;
use ovid_server::server::{ConnId, PortKind};
use ovid_trace::What;

use super::ServerWorld;
use super::ends::{EndId, Holder, Purpose};
use super::happening::{Happening, Seen, is_shown};

/// The direction of bytes, as seen from a server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Direction {
    In = 0,
    Out = 1,
}

impl ServerWorld {
    /// Records an event. `what` is called only if recording is enabled.
    pub(super) fn record(&mut self, server: u16, what: impl FnOnce() -> Seen) {
        if let Some(happenings) = &mut self.happenings {
            happenings.push(Happening { at: self.now, server, what: what() });
        }
    }

    /// Adds an input to the digest.
    pub(super) fn digest_input(&mut self, id: u16, kind: char, conn: ConnId, bytes: &[u8]) {
        self.digest.word(self.now.as_nanos());
        self.digest.word(u64::from(id) << 32 | u64::from(kind));
        self.digest.word(conn.0 as u64);
        self.digest.bytes(bytes);
    }

    /// Splits the traffic at the connection end `end` into lines, and records each line that `bytes`
    /// completes.
    pub(super) fn tap(&mut self, id: u16, end: EndId, direction: Direction, bytes: &[u8]) {
        let Some(happenings) = &mut self.happenings else { return };
        let other = self.network.end(end.other()).and_then(|other| other.holder.server());
        let traces = self.hosts.get(&id).is_some_and(|host| host.traces);
        let (Some(state), mut rest) = (self.network.end_mut(end), bytes) else { return };
        let port_kind = match state.purpose {
            // The server's own trace already has these lines.
            Purpose::Server(_) if traces => return,
            Purpose::Server(port_kind) => port_kind,
            Purpose::Agent(_) | Purpose::Http(_) => PortKind::Masters,
        };
        while let Some(cut) = state.taps[direction as usize].cut(&mut rest) {
            let Cut::Lines(lines) = cut else { continue };
            for line in lines.split(|byte| *byte == b'\n').filter(|line| !line.is_empty()) {
                if is_shown(port_kind, line) {
                    let (connection, line) = (end.connection, Bytes::copy_from_slice(line));
                    let what = match direction {
                        Direction::In => Seen::Read { from: other, connection, line },
                        Direction::Out => Seen::Wrote { to: other, connection, line },
                    };
                    happenings.push(Happening { at: self.now, server: id, what });
                }
            }
        }
    }

    /// Gives a connection a label for the server's own trace. The servers at both ends get the same label.
    pub(super) fn label(&mut self, id: u16, conn: ConnId) {
        if let Some(host) = self.hosts.get_mut(&id).filter(|host| host.traces)
            && let Some(end) = host.ends.get(&conn)
        {
            host.server.label(conn, format!("c{}", end.connection));
        }
    }

    /// Copies the new events from a server's own trace into the world's record, and returns whether there
    /// were any. Peer addresses are replaced with server numbers, to match the other recorded events.
    pub(super) fn record_trace(&mut self, id: u16) -> bool {
        let mut any = false;
        while let Some(event) = self.hosts.get_mut(&id).and_then(|host| host.server.next_event()) {
            any = true;
            let mut what = event.what;
            if let What::Up { peer: name, .. }
            | What::Down { peer: name, .. }
            | What::Send { to: name, .. }
            | What::Receive { from: name, .. } = &mut what
                && let Some(number) = name.parse().ok().and_then(|address| self.addresses.get(&address))
            {
                *name = number.to_string();
            }
            self.record(id, || Seen::Traced(what));
        }
        any
    }

    /// Records which links have come up and gone down since the last call.
    pub(super) fn record_links(&mut self, id: u16) {
        if self.hosts.get(&id).is_some_and(|host| host.traces) {
            self.record_trace(id);
        }
        if self.happenings.is_none() {
            return;
        }
        let Some(host) = self.hosts.get_mut(&id) else { return };
        let up: Vec<(ServerId, EndId)> = host
            .server
            .links_up()
            .into_iter()
            .filter_map(|(number, conn)| host.ends.get(&conn).map(|end| (number, *end)))
            .collect();
        if up
            .iter()
            .map(|(number, end)| (number, end))
            .eq(host.links.iter().map(|(number, (end, _))| (number, end)))
        {
            return;
        }
        // Only lab servers identify their peers by server number, so look up which server holds the other end
        // of the connection.
        let network = &self.network;
        let holder = |end: EndId| match network.end(end.other()).map(|it| it.holder) {
            Some(Holder::Server { server, incarnation }) => Some((server, incarnation)),
            _ => None,
        };
        let links: SortedMap<ServerId, (EndId, u16)> = up
            .into_iter()
            .map(|(number, end)| (number, (end, holder(end).map_or(number.0, |(server, _)| server))))
            .collect();
        let new: Vec<(u16, u32, EndId)> = links
            .iter()
            .filter(|(number, link)| host.links.get(number) != Some(link))
            .filter_map(|(_, (end, peer))| Some((*peer, holder(*end)?.1, *end)))
            .collect();
        let before = std::mem::replace(&mut host.links, links.clone());
        let failures = std::mem::take(&mut host.failures);
        for (_, (end, peer)) in before.into_iter().filter(|(number, link)| links.get(number) != Some(link)) {
            let why = failures.get(&end).copied().unwrap_or("closed on this side");
            self.record(id, || Seen::Down { peer, connection: end.connection, why });
        }
        for (peer, peer_incarnation, end) in new {
            self.record(id, || Seen::Up { peer, peer_incarnation, connection: end.connection });
        }
    }
}
