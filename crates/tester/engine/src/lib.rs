//! Runs unmodified programs on virtual hosts, so that a seed decides everything that happens.
//!
//! The [`Engine`] owns the clock, and gives one program at a time a step under the stepper. The programs'
//! sockets are queues in the [`Network`], whose [`links`] have latencies and faults. The [`Record`] keeps
//! what happened, and a [`Snapshot`] lets a run continue several times. A [`Journal`] picks the snapshot from
//! which a run continues. The engine knows nothing about labs or workloads. Its users are Gossip Glomers,
//! `ovid test`, and through [`remote`] the labs' master. The last two can play a [`quorum`] schedule. For
//! debugging, a [`CallLog`] lists every system call.
//!
//! **Invariants.**
//! - The same seed and the same calls give the same run. A user of the engine takes no virtual time, and
//!   recording or watching a run does not change it.
//! - Whatever a program writes to one peer in one step leaves at the end of that step, as one message.

mod call_log;
mod console;
mod debug_client;
mod debugger;
mod engine;
mod journal;
pub mod links;
mod moment;
mod network;
mod numbers;
pub mod quorum;
mod record;
pub mod remote;
mod shape;

pub use ovid_stepper::{
    BOOT_NS, Command, Costs, Coverage, CoveredLine, Discard, DiskUse, EPOCH_NS, Error, FileAttributes, Files,
    FixedHasher, Focus, Frame, Hold, HoldPoint, Host, Image, Incident, IncidentKind, Lateness, Mount,
    MountSource, Notice, Ports, PowerLoss, Preemption, Program, Randomness, Resource, Root, RootMount,
    Seconds, Share, Sighting, SourceLine, StartupCache, Strategy, Stream, Synchronisation, UserLimits,
    Variation, Work, allow_children, coarse_now, pin_thread, user_limits, without_session,
};

pub use self::call_log::{CallLog, Comparison};
pub use self::console::Console;
pub use self::debugger::{Attach, DEBUG_PORT, Debugger};
pub use self::engine::debugging::Debugging;
pub use self::engine::{
    ClientEvent, Engine, Event, Exchange, Look, NamedHost, Position, Probe, Settings, Sight, Snapshot,
};
pub use self::journal::{Journal, RewindError};
pub use self::moment::Moment;
pub use self::network::{Attachment, Miss, NAME_SERVER, Network};
pub use self::numbers::{hash, whole_microseconds};
pub use self::record::Record;
