//! The interface that the author of a service implements.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::Duration;

use schemars::JsonSchema;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

use crate::json;
use crate::message::Needs;
use crate::slice::{Scan, Slice};
use crate::watchdog::watched;

/// The state of a replicated service, and the rules that change it.
///
/// A service starts with the [default](Default) state. A service with a [`KEY`](Self::KEY) has one state per
/// key, and a key whose state equals the default takes no space.
pub trait StateMachine: Default + PartialEq + Serialize + DeserializeOwned + Send + 'static {
    /// A request that may change the state. Commands are stored in the log as JSON, so a later version must
    /// still be able to deserialize them.
    type Command: Serialize + DeserializeOwned + JsonSchema;
    /// A request that only reads the state. Use `()` if there is just one kind.
    type Query: Serialize + DeserializeOwned + JsonSchema;
    /// The response to a command or a query.
    type Reply: Serialize + JsonSchema;

    /// Returns the key of the state to which a command applies. Only a service with keys can be sharded.
    const KEY: Option<fn(&Self::Command) -> &str> = None;

    /// The version of this state machine. Increase it whenever you change a type or the effect of a command.
    const VERSION: u8 = 1;

    /// Executes a command. Every replica calls this for every command, in the same order, so the result must
    /// depend only on the arguments: use no clock, random numbers, I/O or hash order.
    ///
    /// A panic halts the shard until you fix the bug and restart its replicas.
    fn apply(&mut self, command: Self::Command, cx: &mut Context<Self::Command>) -> Self::Reply;

    /// Answers a query.
    fn query(&self, query: Self::Query) -> Self::Reply;

    /// Names the part of the state that a query reads, so that unrelated commands do not wake its long polls.
    /// A command wakes a long poll if it marks a part as [changed](Context::changed) and either of the two
    /// names is a prefix of the other. The default is the empty name, with which every command wakes the
    /// poll.
    fn watches(query: &Self::Query) -> String {
        let _ = query;
        String::new()
    }

    /// Whether only [`Context::schedule`] may issue this command. A client that sends it gets status 403.
    fn is_private(command: &Self::Command) -> bool {
        let _ = command;
        false
    }

    /// The first [`VERSION`](Self::VERSION) that can deserialize this command. The command is refused with
    /// status 503 until all replicas run that version, because it would halt the others. Replicas also refuse
    /// a command that the `JsonSchema` of an older replica rejects, so you need this only for differences
    /// that the schema does not show.
    fn version_of(command: &Self::Command) -> u8 {
        let _ = command;
        1
    }

    /// Whether this command can make the state larger. If not, it is accepted even while the disks are full.
    fn needs_space(command: &Self::Command) -> bool {
        let _ = command;
        true
    }

    /// Converts the JSON of a stored state from the earlier version `from` to this version. An error halts
    /// the replica and leaves the stored data unchanged. NaN and infinity appear as the strings `"\0NaN"`,
    /// `"\0-NaN"`, `"\0inf"` and `"\0-inf"`, which become numbers again.
    ///
    /// Replicas migrate at different positions in the log, and a replica that replays the whole log does not
    /// migrate at all. The result must therefore equal the state that this version computes from the same
    /// commands. [`Simulation::upgrade_from`](crate::Simulation::upgrade_from) checks this.
    fn migrate(from: u8, state: Value) -> Result<Value, String> {
        let _ = from;
        Ok(state)
    }

    /// Reports the limits of a machine without a [`KEY`](Self::KEY).
    #[doc(hidden)]
    fn vitals(&self, _vitals: &mut ovid_agent::health::Vitals) {}

    /// Starts a query whose reply may be too large for one turn. With `None`, [`Self::query`] answers it.
    #[doc(hidden)]
    fn scan(&self, _query: &Self::Query) -> Option<Box<dyn Scan<Self>>> {
        None
    }

    /// Whether a command or deserialization has left work for [`Self::resume`]. Until that is done, the
    /// replica holds back the reply, and all commands, queries and snapshots.
    #[doc(hidden)]
    fn is_busy(&self) -> bool {
        false
    }

    /// Works until [`Context::slice`] is spent. Replicas cut their slices differently, so the result must not
    /// depend on the cuts, nor on the rest of the context.
    #[doc(hidden)]
    fn resume(&mut self, _cx: &mut Context<Self::Command>) {}

    /// Frees a part of a state that a snapshot has replaced. It is dropped once some of the slice is left.
    #[doc(hidden)]
    fn dismantle(&mut self, _slice: &mut Slice) {}
}

/// The inputs of [`StateMachine::apply`] besides the command. They are the same on every replica.
#[derive(Debug)]
#[non_exhaustive]
pub struct Context<C> {
    now_ms: u64,
    version: u8,
    /// The scheduled commands, each with the time at which it is due.
    scheduled: Vec<(u64, C)>,
    pub(crate) changed: Vec<String>,
    /// The work that is left for this turn.
    #[doc(hidden)]
    pub slice: Slice,
}

impl<C> Context<C> {
    /// Creates a context, for unit tests of a state machine.
    pub fn new(now_ms: u64, version: u8) -> Self {
        Self { now_ms, version, scheduled: Vec::new(), changed: Vec::new(), slice: Slice::UNLIMITED }
    }

    /// The time of this command, in milliseconds since the Unix epoch. All replicas agree on it, and it never
    /// decreases between commands for the same key.
    pub fn now_ms(&self) -> u64 {
        self.now_ms
    }

    /// The highest [`VERSION`](StateMachine::VERSION) that all replicas supported when this command was
    /// proposed. If version N changes the effect of an existing command, keep the old behaviour while this
    /// method returns less than N.
    pub fn version(&self) -> u8 {
        self.version
    }

    /// Schedules `command` to be applied to this state once, after `delay` (at least 1 ms). It runs before
    /// any command with a later time, and its reply is discarded. A scheduled command survives crashes and
    /// resharding, and cannot be cancelled.
    pub fn schedule(&mut self, delay: Duration, command: C) {
        let delay_ms = u64::try_from(delay.as_millis()).unwrap_or(u64::MAX).max(1);
        self.scheduled.push((self.now_ms.saturating_add(delay_ms), command));
    }

    /// Wakes the long polls that [watch](StateMachine::watches) the part of the state with this name.
    pub fn changed(&mut self, name: impl Into<String>) {
        self.changed.push(name.into());
    }
}

/// The result of one call of `apply`.
pub(crate) struct Effect<R> {
    pub(crate) reply: R,
    /// The scheduled commands as JSON, each with the time at which it is due.
    pub(crate) scheduled: Vec<(u64, String)>,
    pub(crate) slice: Slice,
    pub(crate) changed: Vec<String>,
}

impl<R: Serialize> Effect<R> {
    /// Everything that the call has produced, in a form that a simulation can compare and show.
    pub(crate) fn results(&self, state: &impl Serialize) -> Result<Value, String> {
        let reply = json::to_value(&self.reply).map_err(|error| format!("the reply is not JSON: {error}"))?;
        let state = json::to_tree(state).map_err(|error| format!("the state is not JSON: {error}"))?;
        Ok(serde_json::json!({"state": state, "reply": reply, "scheduled": self.scheduled}))
    }
}

/// Applies a command that is given as JSON. After an error, `state` may be inconsistent.
pub(crate) fn apply<S: StateMachine>(
    state: &mut S,
    command: &str,
    mut cx: Context<S::Command>,
) -> Result<Effect<S::Reply>, String> {
    let shown = || format!("{:.300}", command.trim_end());
    let parsed = json::from_slice(command.as_bytes())
        .map_err(|error| format!("this version cannot deserialize the command {}: {error}", shown()))?;
    let reply = watched(command, || catch(|| state.apply(parsed, &mut cx)))
        .map_err(|panic| format!("`apply` panicked at the command {}: {panic}", shown()))?;
    let scheduled = cx.scheduled.iter().map(|(due_ms, command)| {
        let json = json::to_string(command);
        Ok((*due_ms, json.map_err(|error| format!("cannot serialize a scheduled command: {error}"))?))
    });
    Ok(Effect {
        reply,
        scheduled: scheduled.collect::<Result<_, String>>()?,
        changed: cx.changed,
        slice: cx.slice,
    })
}

/// What a state machine says about a command before it is proposed.
pub(crate) struct Inspected {
    pub(crate) key: Arc<str>,
    pub(crate) is_private: bool,
    pub(crate) needs: Needs,
}

/// Validates and inspects a command that is given as JSON.
pub(crate) fn inspect<S: StateMachine>(command: &str) -> Result<Inspected, String> {
    let command: S::Command = serde_json::from_str(command).map_err(|error| error.to_string())?;
    if !json::is_plain(&command, json::COMMAND_DEPTH_MAX).map_err(|error| error.to_string())? {
        return Err("a number is too large for its type".to_owned());
    }
    catch(|| Inspected {
        key: S::KEY.map_or("", |key| key(&command)).into(),
        is_private: S::is_private(&command),
        needs: Needs::of::<S>(&command),
    })
}

pub(crate) fn key_of<S: StateMachine>(command: &str) -> Result<Arc<str>, String> {
    inspect::<S>(command).map(|inspected| inspected.key)
}

/// Runs the service's own code. If that code panics, returns the panic message as an error.
pub(crate) fn catch<T>(work: impl FnOnce() -> T) -> Result<T, String> {
    catch_unwind(AssertUnwindSafe(work)).map_err(|panic| ovid_sim::panic_text(&*panic))
}
