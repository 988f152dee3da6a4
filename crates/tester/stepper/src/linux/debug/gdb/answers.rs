//! Records the answers of a host's network, and repeats them for a copy that has no network.
//!
//! A copy must make the same changes in the same order. Between two changes it may ask its questions in any
//! order, and any number of times.

use std::any::Any;
use std::cell::{Cell, OnceCell, RefCell};
use std::fmt::Debug;
use std::hash::{Hash, Hasher as _};
use std::net::{Ipv4Addr, SocketAddr};
use std::rc::Rc;

use ovid_sorted::SortedMap;

use crate::FixedHasher;
use crate::net::{Dispatch, Errno, Loan, Network, Protocol, Received, Setting, SocketId, State, Status};

/// Those of one input, by a hash of the request and of the number of earlier changes.
#[derive(Default)]
pub(super) struct Answers {
    by_request: RefCell<SortedMap<u64, Box<dyn Any>>>,
    pub(super) bytes: Cell<u64>,
}

/// By default, it replays.
#[derive(Default)]
pub(super) struct Tape {
    pub(super) is_recording: bool,
    network: Option<Rc<dyn Network>>,
    /// `None` between two inputs.
    answers: RefCell<Option<Rc<Answers>>>,
    changes: Cell<u64>,
    /// The first way in which the copy has differed from the original.
    pub(super) difference: OnceCell<String>,
}

impl Tape {
    pub(super) fn recording(network: Option<Rc<dyn Network>>) -> Self {
        Self { is_recording: true, network, ..Self::default() }
    }

    pub(super) fn load(&self, answers: Option<&Rc<Answers>>) {
        self.answers.replace(answers.cloned());
        self.changes.set(0);
    }

    /// Records a fact, or checks that it was recorded.
    pub(super) fn compare(&self, fact: impl Hash, describe: impl FnOnce() -> String) {
        let Some(answers) = &*self.answers.borrow() else { return };
        let (key, mut known) = (hash(fact), answers.by_request.borrow_mut());
        if self.is_recording {
            known.insert(key, Box::new(()));
            self.count(ENTRY_BYTES);
        } else if !known.contains_key(&key) {
            self.diverge(describe);
        }
    }

    pub(super) fn diverge(&self, describe: impl FnOnce() -> String) {
        self.difference.get_or_init(describe);
    }

    fn ask<T: Clone + 'static>(
        &self,
        request: impl Debug,
        otherwise: T,
        ask: impl FnOnce(&dyn Network) -> T,
    ) -> T {
        let answer = self.network.as_deref().map(ask);
        let Some(answers) = &*self.answers.borrow() else { return answer.unwrap_or(otherwise) };
        let key = hash((self.changes.get(), format!("{request:?}")));
        let mut known = answers.by_request.borrow_mut();
        if let Some(answer) = answer {
            if known.insert(key, Box::new(answer.clone())).is_none() {
                self.count(ENTRY_BYTES + size_of::<T>());
            }
            return answer;
        }
        known.get(&key).and_then(|it| it.downcast_ref().cloned()).unwrap_or_else(|| {
            log::debug!("gdb: the replay has diverged request={request:?}");
            self.diverge(|| "it uses the network in another way".to_owned());
            otherwise
        })
    }

    fn change<T: Clone + 'static>(
        &self,
        request: impl Debug,
        otherwise: T,
        change: impl FnOnce(&dyn Network) -> T,
    ) -> T {
        let answer = self.ask(request, otherwise, change);
        self.changes.update(|it| it + 1);
        answer
    }

    fn count(&self, bytes: usize) {
        if let Some(answers) = self.answers.borrow().as_ref().filter(|_| self.is_recording) {
            answers.bytes.update(|it| it + bytes as u64);
        }
    }
}

impl Network for Rc<Tape> {
    fn open(&self, protocol: Protocol, is_v6: bool) -> Result<SocketId, Errno> {
        self.change(("open", protocol, is_v6), Err(Errno::IO), |it| it.open(protocol, is_v6))
    }

    fn close(&self, id: SocketId) {
        self.change(("close", id), (), |it| it.close(id));
    }

    fn bind(&self, id: SocketId, address: SocketAddr) -> Result<(), Errno> {
        self.change(("bind", id, address), Err(Errno::IO), |it| it.bind(id, address))
    }

    fn listen(&self, id: SocketId, backlog: u32) -> Result<(), Errno> {
        self.change(("listen", id), Err(Errno::IO), |it| it.listen(id, backlog))
    }

    fn accept(&self, id: SocketId) -> Result<SocketId, Errno> {
        self.change(("accept", id), Err(Errno::IO), |it| it.accept(id))
    }

    fn connect(&self, id: SocketId, address: Option<SocketAddr>) -> Result<(), Errno> {
        self.change(("connect", id, address), Err(Errno::IO), |it| it.connect(id, address))
    }

    fn shut_down(&self, id: SocketId, reads: bool, writes: bool) -> Result<(), Errno> {
        self.change(("shut_down", id), Err(Errno::IO), |it| it.shut_down(id, reads, writes))
    }

    fn send(&self, id: SocketId, bytes: &[u8], to: Option<SocketAddr>) -> Result<usize, Errno> {
        self.change(("send", id, hash(bytes)), Err(Errno::IO), |it| it.send(id, bytes, to))
    }

    fn send_urgent(&self, id: SocketId, bytes: &[u8]) -> Result<usize, Errno> {
        self.change(("send_urgent", id, hash(bytes)), Err(Errno::IO), |it| it.send_urgent(id, bytes))
    }

    fn receive_urgent(&self, id: SocketId, peeks: bool) -> Result<u8, Errno> {
        self.change(("receive_urgent", id, peeks), Err(Errno::IO), |it| it.receive_urgent(id, peeks))
    }

    fn send_datagram(&self, id: SocketId, bytes: &[u8], dispatch: Dispatch) -> Result<usize, Errno> {
        self.change(("send_datagram", id, hash(bytes)), Err(Errno::IO), |it| {
            it.send_datagram(id, bytes, dispatch)
        })
    }

    fn receive_refused(&self, id: SocketId) -> Result<Received, Errno> {
        self.change(("receive_refused", id), Err(Errno::IO), |it| it.receive_refused(id))
    }

    fn path_mtu(&self, id: SocketId) -> Option<usize> {
        self.ask(("path_mtu", id), None, |it| it.path_mtu(id))
    }

    fn receive(&self, id: SocketId, capacity: usize, peeks: bool) -> Result<Received, Errno> {
        self.change(("receive", id, capacity, peeks), Ok((Vec::new(), None)), |it| {
            it.receive(id, capacity, peeks)
        })
        .inspect(|(bytes, _)| self.count(bytes.len()))
    }

    fn push(&self, id: SocketId, bytes: Vec<u8>) {
        self.change(("push", id), (), |it| it.push(id, bytes));
    }

    fn set(&self, id: SocketId, setting: Setting) {
        self.change(("set", id, setting), (), |it| it.set(id, setting));
    }

    fn take_error(&self, id: SocketId) -> Option<Errno> {
        self.change(("take_error", id), None, |it| it.take_error(id))
    }

    fn events(&self, id: SocketId) -> i16 {
        self.ask(("events", id), 0, |it| it.events(id))
    }

    fn status(&self, id: SocketId) -> Status {
        let closed = Status {
            protocol: Protocol::Tcp,
            is_v6: false,
            state: State::Closed,
            local: (Ipv4Addr::UNSPECIFIED, 0).into(),
            peer: None,
            unread_bytes: 0,
            mark: None,
            unacknowledged_bytes: 0,
            room_bytes: 0,
        };
        self.ask(("status", id), closed, |it| it.status(id))
    }

    /// Only the guest needs loans, and it is disabled while there is a tap.
    fn loan(&self, _: SocketId) -> Option<Loan> {
        None
    }

    fn peek_datagrams(&self, _: SocketId, _: &mut dyn FnMut(&[u8], Option<SocketAddr>)) {}

    fn sends_unnoticed(&self, _: SocketId, _: Option<SocketAddr>) -> bool {
        false
    }

    fn refuses_at_once(&self, _: SocketAddr) -> bool {
        false
    }

    fn routes_version(&self) -> u64 {
        0
    }

    fn closes_unnoticed(&self, _: SocketId) -> bool {
        false
    }

    fn spare_sockets(&self) -> usize {
        0
    }

    fn sockets(&self) -> Vec<SocketId> {
        self.ask("sockets", Vec::new(), |it| it.sockets())
    }

    fn take_wakes(&self) -> Vec<(SocketId, i16)> {
        let wakes = self.ask("take_wakes", Vec::new(), |it| it.take_wakes());
        self.changes.update(|it| it + u64::from(!wakes.is_empty()));
        wakes
    }
}

pub(super) fn hash(value: impl Hash) -> u64 {
    let mut hasher = FixedHasher::default();
    value.hash(&mut hasher);
    hasher.finish()
}

const ENTRY_BYTES: usize = 64;
