//! Type erasure: one trait for agents of all services, with their messages encoded as bytes.

use std::fmt;

use bytes::Bytes;

use super::{Agent, DiskSpace, Input, LogStatus, Outbox, Port, Row, StateDigest, Wire, WireError};
use crate::health::Vitals;
use crate::time::Time;

/// An encoded message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AgentBytes {
    /// The kind of the message ([`Wire::kind`]); empty if the message came from another process.
    pub kind: &'static str,
    /// The encoded message. All receivers share one buffer.
    pub bytes: Bytes,
}

/// An agent whose message type is erased. Servers host agents through this trait.
pub trait ErasedAgent: Send {
    /// Like [`Agent::handle`]. An error means that the message could not be decoded. In that case the agent
    /// is unchanged.
    fn handle(
        &mut self,
        now: Time,
        input: Input<'_, AgentBytes>,
        out: &mut Outbox<AgentBytes>,
    ) -> Result<(), WireError>;

    /// See [`Agent::deadline`].
    fn deadline(&self) -> Option<Time>;

    /// See [`Agent::keeps_rows`].
    fn keeps_rows(&self) -> bool;

    /// See [`Agent::take_rows`].
    fn take_rows(&mut self) -> Vec<Row>;

    /// See [`Agent::take_some_rows`].
    #[doc(hidden)]
    fn take_some_rows(&mut self, rows: &mut Vec<Row>) -> bool {
        rows.append(&mut self.take_rows());
        true
    }

    /// See [`Agent::counters`].
    fn counters(&self) -> Vec<(&'static str, u64)>;

    /// See [`Agent::about`].
    fn about(&self) -> Option<String>;

    /// See [`Agent::log_status`].
    fn log_status(&self) -> Option<LogStatus> {
        None
    }

    #[doc(hidden)]
    fn vitals(&self, _vitals: &mut Vitals) {}

    #[doc(hidden)]
    fn set_process_vitals(&mut self, _vitals: &Vitals) {}

    /// See [`Agent::halted`].
    fn halted(&self) -> Option<&str> {
        None
    }

    /// See [`Agent::feature_level`].
    fn feature_level(&self) -> u8 {
        1
    }

    #[doc(hidden)]
    fn wanted_feature_level(&self) -> u8 {
        u8::MAX
    }

    /// See [`Agent::set_feature_level`].
    fn set_feature_level(&mut self, _level: u8) {}

    /// See [`Agent::set_disk_space`].
    fn set_disk_space(&mut self, _space: DiskSpace) {}

    #[doc(hidden)]
    fn state_digest(&self, _from: &[u8]) -> Option<StateDigest> {
        None
    }

    #[doc(hidden)]
    fn take_result_digest(&mut self) -> Option<u32> {
        None
    }

    #[doc(hidden)]
    fn failure_response(&self, _port: Port, _request: &AgentBytes, _why: &str) -> Option<AgentBytes> {
        None
    }

    #[doc(hidden)]
    fn schema(&self) -> Option<String> {
        None
    }

    #[doc(hidden)]
    fn set_older_schema(&mut self, _level: u8, _schema: &str) {}
}

/// Adapts a typed agent to [`ErasedAgent`].
struct Erased<A: Agent> {
    agent: A,
    outbox: Outbox<A::Msg>,
}

impl dyn ErasedAgent {
    /// Wraps `agent` and erases its type.
    pub fn of<A: Agent + Send + 'static>(agent: A) -> Box<dyn ErasedAgent>
    where
        A::Msg: Send,
    {
        Box::new(Erased { agent, outbox: Outbox::default() })
    }
}

impl<A: Agent + Send> ErasedAgent for Erased<A>
where
    A::Msg: Send,
{
    fn handle(
        &mut self,
        now: Time,
        input: Input<'_, AgentBytes>,
        out: &mut Outbox<AgentBytes>,
    ) -> Result<(), WireError> {
        if out.tracing() != self.outbox.tracing() {
            self.outbox = Outbox::new(out.tracing());
        }
        let input = input.try_map(|port, message| A::Msg::decode_shared(port, message.bytes))?;
        self.agent.handle(now, input, &mut self.outbox);
        for output in self.outbox.drain() {
            out.push(
                output.map(|message| AgentBytes { kind: message.kind(), bytes: message.encode_shared() }),
            );
        }
        Ok(())
    }

    fn deadline(&self) -> Option<Time> {
        self.agent.deadline()
    }

    fn keeps_rows(&self) -> bool {
        self.agent.keeps_rows()
    }

    fn take_rows(&mut self) -> Vec<Row> {
        self.agent.take_rows()
    }

    fn take_some_rows(&mut self, rows: &mut Vec<Row>) -> bool {
        self.agent.take_some_rows(rows)
    }

    fn counters(&self) -> Vec<(&'static str, u64)> {
        self.agent.counters()
    }

    fn about(&self) -> Option<String> {
        self.agent.about()
    }

    fn log_status(&self) -> Option<LogStatus> {
        self.agent.log_status()
    }

    fn vitals(&self, vitals: &mut Vitals) {
        self.agent.vitals(vitals);
    }

    fn set_process_vitals(&mut self, vitals: &Vitals) {
        self.agent.set_process_vitals(vitals);
    }

    fn halted(&self) -> Option<&str> {
        self.agent.halted()
    }

    fn feature_level(&self) -> u8 {
        self.agent.feature_level()
    }

    fn wanted_feature_level(&self) -> u8 {
        self.agent.wanted_feature_level()
    }

    fn set_disk_space(&mut self, space: DiskSpace) {
        self.agent.set_disk_space(space);
    }

    fn set_feature_level(&mut self, level: u8) {
        self.agent.set_feature_level(level);
    }

    fn state_digest(&self, from: &[u8]) -> Option<StateDigest> {
        self.agent.state_digest(from)
    }

    fn take_result_digest(&mut self) -> Option<u32> {
        self.agent.take_result_digest()
    }

    fn failure_response(&self, port: Port, request: &AgentBytes, why: &str) -> Option<AgentBytes> {
        let request = A::Msg::decode_shared(port, request.bytes.clone()).ok()?;
        let response = self.agent.failure_response(port, &request, why)?;
        Some(AgentBytes { kind: response.kind(), bytes: response.encode_shared() })
    }

    fn schema(&self) -> Option<String> {
        self.agent.schema()
    }

    fn set_older_schema(&mut self, level: u8, schema: &str) {
        self.agent.set_older_schema(level, schema);
    }
}

impl Wire for AgentBytes {
    fn encode(&self, bytes: &mut Vec<u8>) {
        bytes.extend_from_slice(&self.bytes);
    }

    fn decode(_: Port, bytes: &[u8]) -> Result<Self, WireError> {
        Ok(Self { kind: "", bytes: Bytes::copy_from_slice(bytes) })
    }

    fn kind(&self) -> &'static str {
        self.kind
    }

    fn decode_shared(_: Port, bytes: Bytes) -> Result<Self, WireError> {
        Ok(Self { kind: "", bytes })
    }

    fn encode_shared(self) -> Bytes {
        self.bytes
    }
}

/// Adapts an [`ErasedAgent`] to the [`Agent`] trait, with encoded bytes as its messages, so that another
/// agent can wrap it.
pub struct AnyAgent {
    agent: Box<dyn ErasedAgent>,
    misunderstood: u64,
}

impl AnyAgent {
    /// Wraps `agent`.
    pub fn new(agent: Box<dyn ErasedAgent>) -> Self {
        Self { agent, misunderstood: 0 }
    }
}

impl fmt::Debug for AnyAgent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("AnyAgent").finish_non_exhaustive()
    }
}

impl Agent for AnyAgent {
    type Msg = AgentBytes;

    fn handle(&mut self, now: Time, input: Input<'_, AgentBytes>, out: &mut Outbox<AgentBytes>) {
        if let Err(error) = self.agent.handle(now, input, out) {
            self.misunderstood += 1;
            out.note(|| format!("message not understood: {error}"));
        }
    }

    fn deadline(&self) -> Option<Time> {
        self.agent.deadline()
    }

    fn keeps_rows(&self) -> bool {
        self.agent.keeps_rows()
    }

    fn take_rows(&mut self) -> Vec<Row> {
        self.agent.take_rows()
    }

    fn take_some_rows(&mut self, rows: &mut Vec<Row>) -> bool {
        self.agent.take_some_rows(rows)
    }

    fn counters(&self) -> Vec<(&'static str, u64)> {
        let mut counters = self.agent.counters();
        if self.misunderstood > 0 {
            counters.push(("misunderstood", self.misunderstood));
        }
        counters
    }

    fn about(&self) -> Option<String> {
        self.agent.about()
    }

    fn log_status(&self) -> Option<LogStatus> {
        self.agent.log_status()
    }

    fn vitals(&self, vitals: &mut Vitals) {
        self.agent.vitals(vitals);
    }

    fn set_process_vitals(&mut self, vitals: &Vitals) {
        self.agent.set_process_vitals(vitals);
    }

    fn halted(&self) -> Option<&str> {
        self.agent.halted()
    }

    fn feature_level(&self) -> u8 {
        self.agent.feature_level()
    }

    fn wanted_feature_level(&self) -> u8 {
        self.agent.wanted_feature_level()
    }

    fn set_disk_space(&mut self, space: DiskSpace) {
        self.agent.set_disk_space(space);
    }

    fn set_feature_level(&mut self, level: u8) {
        self.agent.set_feature_level(level);
    }

    fn state_digest(&self, from: &[u8]) -> Option<StateDigest> {
        self.agent.state_digest(from)
    }

    fn take_result_digest(&mut self) -> Option<u32> {
        self.agent.take_result_digest()
    }

    fn failure_response(&self, port: Port, request: &AgentBytes, why: &str) -> Option<AgentBytes> {
        self.agent.failure_response(port, request, why)
    }

    fn schema(&self) -> Option<String> {
        self.agent.schema()
    }

    fn set_older_schema(&mut self, level: u8, schema: &str) {
        self.agent.set_older_schema(level, schema);
    }
}
