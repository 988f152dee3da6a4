//! The messages between the master and the engine.

use serde::{Deserialize, Serialize};
use serde_json::{Number, Value};

use super::latin1::Latin1;

/// In JSON, `{"pause": {"host": 1, "is_paused": true}}`, or just the name if there are no fields. The result
/// is null unless a comment says otherwise.
#[derive(Clone, Hash, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
#[rustfmt::skip]
pub(super) enum Request {
    /// The result is ovid's version. This request must keep its form, since any master may send it.
    Version,
    /// Runs with the same `key` are likely to start in the same way.
    Begin { key: String, seed: u64, steps_max: u64 },
    /// Appends the traffic to the master's capture.
    Record { path: Latin1 },
    LogCalls { folder: Latin1 },
    /// Takes a snapshot, because later runs are likely to differ from here on.
    Save,
    End,
    /// The result is the table of the work since the last such request.
    Costs,

    Host { host: u32, private_port: Option<u16> },
    /// The result is null, or the `kind` and the `text` of a failure.
    Start { host: u32, program: Box<Launch> },
    Kill { host: u32 },
    Pause { host: u32, is_paused: bool },
    Preempt { longest_us: u64, seed: u64, holds_max: Option<u64> },
    /// The result says whether the event `held` will follow.
    AwaitHold { host: u32, is_awaited: bool },
    /// Runs until the given time, or until the master has something to do. The result is `"stopped"` if the
    /// run is at its stop, and otherwise the connections that are ready, if the master is listening.
    Run { until_us: u64, is_watching: bool, is_listening: bool },

    /// The result is the number of a new connection, or null if nothing accepts it at once.
    Connect { host: u32, port: u16 },
    /// The result is the number of bytes sent, or a negative `errno`.
    Send { connection: u64, data: Latin1 },
    /// The result is the data, or a negative `errno`.
    Receive { connection: u64, capacity: usize },
    Close { connection: u64 },

    /// Limits the messages on each link.
    Rate { per_second: Number },
    /// A server has got a command, which raises that limit.
    Command,
    Links { links: Vec<Link> },
    /// Each of these links is a sender and a receiver.
    Reset { links: Vec<(u32, u32)> },
    Park { links: Vec<(u32, u32)> },
    Unpark { links: Vec<(u32, u32)> },
    /// The script's `kill` has hit the host, which interrupts its writes.
    Killed { host: u32 },
    /// The host's server has died, so the data that its links hold back is lost.
    Died { host: u32 },
    /// The result says whether the host has an open port.
    Scan { host: u32 },
    /// The result has the delivered bytes of each link, as in the master's record.
    Traffic,

    Quorum { seed: u64, rounds: u64, servers: Vec<u32>, may_reset: bool, may_restart: bool },
    /// The result has the next moves. `answered` is the server whose answer has ended the last wait.
    QuorumMoves { answered: Option<u32> },
    QuorumEnd,

    /// The result says what each thread waits for.
    Waits { host: u32 },
    /// The result has the addresses at which the host is `listening`, its `unread` data, the addresses that
    /// have `refused` it, and whether it `has_reached_peer`.
    Sockets { host: u32 },
    /// The result has the host's last failed system calls.
    FailedCalls { host: u32 },
    /// The result is null, or the `host`, `number`, `at_us` and `text` of the last hold.
    LastHold,
    /// The result has the `host` and the `text` of each deadlock, or else is the text of an error.
    Deadlocks,
    /// Lists the lines of code that run, and lists them anew from each of these times on.
    BeginLineLog { renewals_us: Vec<u64> },
    /// The result is null, or the time, the host and the lines of each step. A line is a file and a number.
    EndLineLog,

    /// Uses the terminal and the port that the process has inherited.
    Console,
    LoadAgent { host: u32, debugger: Option<String> },
    /// The result of this and the next two requests is null, or the text of an error.
    Attach { host: u32, debugger: Option<String> },
    StopAt { moment: String },
    StopAtEnd,
    /// The result has the `text` and the `files` of a look into the stopped run, and any `error`.
    Look { hosts: Vec<u32>, folder: Latin1, writes_cores: bool, commands: Vec<Exec>, shell: Option<u32> },
    /// The result has the loaded `agent`, whether a debugger was `used`, and any `failure`.
    Debugging,
}

#[derive(Clone, Hash, Deserialize)]
pub(super) struct Launch {
    pub(super) words: Vec<Latin1>,
    pub(super) folder: Latin1,
    /// Names and values.
    pub(super) environment: Vec<(Latin1, Latin1)>,
    pub(super) mounts: Vec<Mount>,
    pub(super) name: Option<String>,
    pub(super) temporary: Option<Latin1>,
    pub(super) power_loss: bool,
    #[serde(default)]
    pub(super) total_loss: bool,
}

#[derive(Clone, Hash, Deserialize)]
pub(super) struct Mount {
    pub(super) shown: Latin1,
    pub(super) real: Latin1,
    pub(super) is_writable: bool,
}

#[derive(Clone, Hash, Deserialize)]
pub(super) struct Link {
    pub(super) sender: u32,
    pub(super) receiver: u32,
    pub(super) is_cut: bool,
    pub(super) delay_us: u64,
    pub(super) is_split: bool,
    pub(super) is_merged: bool,
    pub(super) drop_percent: u8,
    pub(super) duplicate_percent: u8,
}

#[derive(Clone, Hash, Deserialize)]
pub(super) struct Exec {
    pub(super) host: u32,
    pub(super) command: Latin1,
}

/// The reply to one line of requests.
#[derive(Clone, Default, Serialize)]
pub(super) struct Reply {
    /// That of the last request.
    pub(super) result: Value,
    pub(super) now_us: u64,
    pub(super) hash: String,
    /// What has happened since the last reply.
    pub(super) events: Vec<HostEvent>,
}

#[derive(Clone, Serialize)]
pub(super) struct HostEvent {
    pub(super) at_us: u64,
    pub(super) host: u32,
    #[serde(flatten)]
    pub(super) what: What,
}

#[derive(Clone, Serialize)]
#[serde(tag = "event", rename_all = "snake_case")]
#[rustfmt::skip]
pub(super) enum What {
    Out { data: String },
    Err { data: String },
    /// The server's first process has exited.
    Exited { code: i32 },
    /// All its processes have exited.
    Ended,
    /// Whether the loss has taken any unsynced write, and whether it has spared any.
    PowerLoss { has_taken: bool, has_spared: bool },
    Activity { receivers: Vec<u32>, shape: u64, is_using_disk: bool },
    /// The last of these `steps` has ended a wait of the quorum schedule.
    QuorumStep { steps: u64 },
    Held,
    Refused { text: String },
    Ignored { text: String },
    Slowed { text: String },
    Unpreempted { text: String },
    Leak { text: String },
    Flood { text: String },
    Failed { text: String },
}
