//! Follows a session of the Java Debug Wire Protocol.
//!
//! Suspensions are counted for each thread, so after a resumption the agent is asked whether any is left.
//! Whenever a debugger joins, it finds a suspended JVM that seems to have just started.

use ovid_agent::sorted::{SortedMap, SortedSet};

use super::{Pace, Wire};

#[derive(Clone, Default)]
pub(super) struct Jdwp {
    has_handshake: bool,
    /// The thread of the JVM's first event.
    main_thread: Option<Vec<u8>>,
    is_suspended: bool,
    /// The client's own commands that have no reply yet, by their ids.
    questions: SortedMap<u32, Question>,
    asked: u32,
    /// The event kinds of the debugger's unanswered `EventRequest.Set` commands.
    settings: SortedMap<u32, u8>,
    /// Its event requests, each as the data of the command that clears it.
    requests: SortedSet<Vec<u8>>,
}

#[derive(Clone, Copy)]
enum Question {
    ThreadsToCount,
    SuspendCount,
    ThreadToShow,
    Other,
}

struct Packet {
    id: u32,
    flags: u8,
    /// In a reply, the error code.
    command: [u8; 2],
    data: Vec<u8>,
}

impl Jdwp {
    pub(super) fn new(wire: &mut Wire) -> Self {
        wire.to_agent.extend(HANDSHAKE);
        Self::default()
    }

    pub(super) fn advance(&mut self, wire: &mut Wire, is_awaited: bool) -> Pace {
        self.has_handshake = self.has_handshake || take_handshake(&mut wire.from_agent);
        while let Some(packet) = self.has_handshake.then(|| Packet::take(&mut wire.from_agent)).flatten() {
            self.handle_agent(wire, &packet);
        }
        if self.main_thread.is_none() {
            return Pace::Free;
        } else if self.questions.is_empty() && !wire.has_debugger {
            self.act_alone(wire, is_awaited);
        }
        while wire.has_debugger
            && self.questions.is_empty()
            && let Some(packet) = Packet::take(&mut wire.from_person)
        {
            self.handle_person(wire, &packet);
        }
        if wire.is_closing && wire.has_debugger {
            self.ask(wire, Question::Other, RELEASE_EVENTS, &[]);
        }
        if self.is_suspended || !self.questions.is_empty() { Pace::Suspended } else { Pace::Free }
    }

    /// Keeps the JVM suspended for a debugger, or else does what `VirtualMachine.Dispose` would.
    fn act_alone(&mut self, wire: &mut Wire, is_awaited: bool) {
        for request in &std::mem::take(&mut self.requests) {
            self.ask(wire, Question::Other, CLEAR_REQUEST, request);
        }
        wire.is_closing |= HANDSHAKE.iter().zip(&wire.from_person).any(|(one, other)| one != other);
        wire.has_debugger = take_handshake(&mut wire.from_person);
        let is_wanted = is_awaited || wire.has_debugger;
        if self.is_suspended != is_wanted {
            self.ask(wire, Question::Other, if is_wanted { SUSPEND } else { RESUME }, &[]);
            self.recount(wire);
        }
        if wire.has_debugger {
            wire.to_person.extend(HANDSHAKE);
            self.ask(wire, Question::ThreadToShow, ALL_THREADS, &[]);
        }
    }

    fn handle_person(&mut self, wire: &mut Wire, packet: &Packet) {
        if packet.command == DISPOSE || packet.flags != 0 {
            Packet { flags: REPLY, command: NO_ERROR, data: Vec::new(), ..*packet }.put(&mut wire.to_person);
            wire.is_closing = true;
            return;
        }
        packet.put(&mut wire.to_agent);
        match packet.command {
            SUSPEND | RESUME | SUSPEND_THREAD | RESUME_THREAD => self.recount(wire),
            SET_REQUEST => self.settings.extend(packet.data.first().map(|&kind| (packet.id, kind))),
            CLEAR_REQUEST => drop(self.requests.remove(&packet.data)),
            _ => {}
        }
    }

    fn handle_agent(&mut self, wire: &mut Wire, packet: &Packet) {
        if packet.flags != REPLY {
            // An event begins with its suspend policy, which is 0 for none.
            self.is_suspended |= packet.data.first().is_some_and(|&policy| policy != 0);
            if let Some(thread) = packet.data.strip_prefix(&START_EVENT) {
                self.main_thread = Some(thread.to_vec());
            }
        } else if let Some(question) = self.questions.remove(&packet.id) {
            return self.handle_answer(
                wire,
                question,
                if packet.command == NO_ERROR { &packet.data } else { &[] },
            );
        } else if let Some(kind) = self.settings.remove(&packet.id).filter(|_| packet.command == NO_ERROR) {
            self.requests.insert([&[kind], &packet.data[..]].concat());
        }
        if wire.has_debugger {
            packet.put(&mut wire.to_person);
        }
    }

    fn handle_answer(&mut self, wire: &mut Wire, question: Question, data: &[u8]) {
        let main = self.main_thread.clone().unwrap_or_default();
        let threads = data.get(4..).unwrap_or_default().chunks(main.len().max(1));
        match question {
            Question::ThreadsToCount => {
                threads.for_each(|thread| self.ask(wire, Question::SuspendCount, SUSPEND_COUNT, thread));
            }
            Question::SuspendCount => self.is_suspended |= data.iter().any(|&byte| byte != 0),
            Question::ThreadToShow => {
                let thread = threads.max_by_key(|&it| it == main).unwrap_or(&main);
                let data = [&START_EVENT, thread].concat();
                Packet { id: 0, flags: 0, command: EVENTS, data }.put(&mut wire.to_person);
            }
            Question::Other => {}
        }
    }

    fn recount(&mut self, wire: &mut Wire) {
        self.is_suspended = false;
        self.ask(wire, Question::ThreadsToCount, ALL_THREADS, &[]);
    }

    fn ask(&mut self, wire: &mut Wire, question: Question, command: [u8; 2], data: &[u8]) {
        // Debuggers count up from 0.
        self.asked = self.asked.wrapping_add(1) | 1 << 31;
        self.questions.insert(self.asked, question);
        Packet { id: self.asked, flags: 0, command, data: data.to_vec() }.put(&mut wire.to_agent);
    }
}

impl Packet {
    fn take(bytes: &mut Vec<u8>) -> Option<Self> {
        let header @ [.., flags, set, command] = *bytes.first_chunk::<HEADER_BYTES>()?;
        let [length, id] = [0, 1].map(|index| u32::from_be_bytes(header.as_chunks().0[index]));
        let length = (length as usize).max(HEADER_BYTES);
        let data = bytes.get(HEADER_BYTES..length)?.to_vec();
        bytes.drain(..length);
        Some(Self { id, flags, command: [set, command], data })
    }

    fn put(&self, bytes: &mut Vec<u8>) {
        let length = u32::try_from(HEADER_BYTES + self.data.len()).expect("the buffers are smaller");
        bytes.extend([length, self.id].map(u32::to_be_bytes).as_flattened());
        bytes.push(self.flags);
        bytes.extend(self.command.iter().chain(&self.data));
    }
}

fn take_handshake(bytes: &mut Vec<u8>) -> bool {
    let is_there = bytes.starts_with(HANDSHAKE);
    if is_there {
        bytes.drain(..HANDSHAKE.len());
    }
    is_there
}

const HANDSHAKE: &[u8] = b"JDWP-Handshake";
const HEADER_BYTES: usize = 11;
const REPLY: u8 = 0x80;
const NO_ERROR: [u8; 2] = [0, 0];
/// All threads are suspended, for one event of the kind `VM_START` that has no request.
const START_EVENT: [u8; 10] = [2, 0, 0, 0, 1, 90, 0, 0, 0, 0];

const ALL_THREADS: [u8; 2] = [1, 4];
const DISPOSE: [u8; 2] = [1, 6];
const SUSPEND: [u8; 2] = [1, 8];
const RESUME: [u8; 2] = [1, 9];
const RELEASE_EVENTS: [u8; 2] = [1, 16];
const SUSPEND_THREAD: [u8; 2] = [11, 2];
const RESUME_THREAD: [u8; 2] = [11, 3];
const SUSPEND_COUNT: [u8; 2] = [11, 12];
const SET_REQUEST: [u8; 2] = [15, 1];
const CLEAR_REQUEST: [u8; 2] = [15, 2];
const EVENTS: [u8; 2] = [64, 100];
