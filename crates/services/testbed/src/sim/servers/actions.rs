//! Executes the I/O actions that a server requests, such as dialling or writing to disk, in the simulated
//! world.

use std::net::SocketAddr;
use std::rc::Rc;

use ovid_agent::HttpSettings;
use ovid_agent::compute::compute;
use ovid_server::server::{Action, ConnId, ListenerId};

use super::ServerWorld;
use super::disks::Request;
use super::ends::{EndId, Phase};
use super::http::HttpPort;
use super::pipe::ReadResult;
use super::ports::Accepts;
use super::records::Direction;

impl ServerWorld {
    /// Executes the server's actions and flushes the connections that have new output, until no work is left.
    pub(super) fn settle(&mut self, id: u16) {
        loop {
            let Some(host) = self.hosts.get_mut(&id) else { return };
            if let Some(conn) = host.server.next_touched() {
                self.flush(id, conn);
            } else if let Some(action) = host.server.next_action() {
                self.execute(id, action);
            } else {
                return;
            }
        }
    }

    fn execute(&mut self, id: u16, action: Action) {
        match action {
            Action::Dial { conn, address } => match self.addresses.get(&address).copied() {
                Some(target) => {
                    let holder = self.host(id).holder(id);
                    let end = self.network.dial(holder, conn, target, self.now);
                    self.host_mut(id).ends.insert(conn, end);
                }
                None => self.input(id, |server, now| server.failed(conn, "no such address", now)),
            },
            Action::Drain(conn) => self.drain(id, conn),
            Action::Close(conn) => {
                if let Some(end) = self.host_mut(id).disconnect(conn) {
                    self.network.close(end, self.now);
                }
            }
            Action::Finish(conn) => {
                if let Some(end) = self.host(id).ends.get(&conn).copied() {
                    self.network.finish(end, self.now);
                }
            }
            Action::Crash | Action::Stop => self.kill(id),
            // `former` names a log in the old on-disk format. The simulated world has no such logs, so it is
            // ignored.
            Action::OpenStore { log, name, former: _ } => {
                self.submit_disk_request(id, Request::Open { log, name });
            }
            Action::Write { log, write } => self.submit_disk_request(id, Request::Write { log, write }),
            Action::Read { log, read } => self.submit_disk_request(id, Request::Read { log, read }),
            Action::DeleteStore(log) => self.submit_disk_request(id, Request::Delete(log)),
            Action::CloseLog(log) => self.submit_disk_request(id, Request::Close(log)),
            Action::Listen { listener, at, carries } => {
                self.open_port(id, listener, at, Accepts::of(carries));
            }
            Action::Serve { listener, at, http } => self.serve(id, listener, at, *http),
            Action::Shut(listener) => self.shut(id, listener),
            Action::Call { conn, address, tls: _ } => self.call(id, conn, address),
            Action::Datagram { listener, to, bytes } => {
                if let Some(owner) = self.owner(id, listener) {
                    self.send_from(owner, to, &bytes);
                }
            }
            Action::Respond { to, response } => self.respond(id, to, &response),
            Action::HttpBody { to, bytes, last } => self.continue_response(id, to, &bytes, last),
            // Simulated servers know each other by address, so there is nothing to resolve.
            Action::LookUp(_) => {}
            Action::Compute { id: work, work: what } => {
                let done = self.host_work.result(id, &what).unwrap_or_else(|| compute(&what));
                self.input(id, |server, now| server.computed(work, done, now));
            }
        }
    }

    /// Reads the remaining data of a connection that is being closed.
    fn drain(&mut self, id: u16, conn: ConnId) {
        if let Some(end) = self.host(id).ends.get(&conn).copied()
            && let ReadResult::Bytes(bytes) = self.network.read(end, true, self.now)
        {
            self.tap(id, end, Direction::In, &bytes);
            self.digest_input(id, 'r', conn, &bytes);
            self.input(id, |server, now| server.received(conn, &bytes, now));
        }
        self.input(id, |server, now| server.drained(conn, now));
    }

    /// Opens an agent's outgoing connection to an address.
    fn call(&mut self, id: u16, conn: ConnId, to: SocketAddr) {
        let Some(target) = self.ports.machine_at(id, to.ip()) else {
            return self.input(id, |server, now| server.failed(conn, "no route to host", now));
        };
        let (holder, ip) = (self.host(id).holder(id), self.ports.source_ip(id, to.ip()));
        let end = self.network.dial_address((holder, conn), ip, (target, to), self.now);
        self.host_mut(id).ends.insert(conn, end);
    }

    /// Opens a port for an agent, and reports the result.
    fn open_port(&mut self, id: u16, listener: ListenerId, at: SocketAddr, accepts: Accepts) {
        let Some(owner) = self.owner(id, listener) else { return };
        match self.ports.open(id, at, accepts, owner) {
            Ok(at) => {
                if let Some(port) = self.host_mut(id).http_ports.get_mut(&listener) {
                    port.at = at;
                }
                self.input(id, |server, now| server.listening(listener, at, now));
            }
            Err(why) => {
                self.host_mut(id).http_ports.remove(&listener);
                self.input(id, |server, now| server.not_listening(listener, &why, now));
            }
        }
    }

    fn serve(&mut self, id: u16, listener: ListenerId, at: SocketAddr, settings: HttpSettings) {
        let port = HttpPort { at, settings: Rc::new(settings) };
        self.host_mut(id).http_ports.insert(listener, port);
        self.open_port(id, listener, at, Accepts::Http);
    }

    /// Closes a port, and refuses the connections in its backlog.
    fn shut(&mut self, id: u16, listener: ListenerId) {
        if let Some(owner) = self.owner(id, listener) {
            self.ports.close(owner);
        }
        let host = self.host_mut(id);
        host.http_ports.remove(&listener);
        host.datagrams.remove(&listener);
        let holder = host.holder(id);
        let waits = |end: &EndId| {
            let state = self.network.end(*end);
            state.is_some_and(|it| it.phase == Phase::Backlog && it.purpose.listener() == Some(listener))
        };
        let waiting: Vec<EndId> = self.network.held_by(holder).into_iter().filter(waits).collect();
        for end in waiting {
            self.host_mut(id).backlog.remove(&end);
            self.network.close(end, self.now);
        }
    }
}
