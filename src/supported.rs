//! The supported interface. Items are listed by name, so that nothing becomes public by accident.

pub mod agent {
    //! The contract between an agent and its host.
    //!
    //! An **agent** is a state machine. It changes only when [`Agent::handle`] receives an [`Input`], and it
    //! puts its outputs into an [`Outbox`]. A **host** runs agents: it is either a real server or the
    //! simulator. The same agent runs in both.
    //!
    //! **The rules.**
    //! 1. The host passes one input to the agent, carries out all outputs in order, and then passes the next
    //!    input.
    //! 2. An agent has no clock, socket, thread, file or random source of its own. The host passes the time
    //!    in; random numbers come from the seed in [`Setup`].
    //! 3. An agent has at most one deadline at a time. An early or repeated [`Input::Timeout`] has to be
    //!    harmless.
    //! 4. [`Input::LinkUp`] and [`Input::LinkDown`] report changes that have already happened. A sent message
    //!    is only queued: it is lost if its link goes down before it is delivered.
    //! 5. Between a link's `LinkUp` and its next `LinkDown`, messages arrive in the order in which they were
    //!    sent, each at most once. A host may deliberately break this rule (a lossy transport), and then its
    //!    documentation says so.
    //! 6. State that has to survive a crash goes through the log: the agent proposes a record
    //!    ([`Outbox::propose`]) and changes its state only on [`Input::Committed`]. It holds back every
    //!    output that depends on the record until then. An agent that implements a log itself writes to its
    //!    disk with [`Write`], and likewise holds back dependent outputs until [`Input::Stored`].

    #[doc(inline)]
    pub use ovid_agent::{
        Agent, AgentBytes, AnyAgent, Applied, Attrs, Audience, Carries, CommandExit, CommandResult, Commands,
        Configure, Conn, DRAINED_BYTES, Dest, DiskSpace, Division, Done, DueRequest, Entry, Epoch,
        ErasedAgent, Exchange, Fetch, Found, Framing, HostCommand, HttpAccess, HttpRequest, HttpResponse,
        HttpSettings, Index, Input, JsonMessage, Key, LogKeeper, LogMember, LogStatus, Lsn, Mistake,
        NetworkEvent, NetworkRequest, NoMessage, Opening, Outbox, Outcome, Output, PasswordCost, Peer, Port,
        PortId, QUEUE_BYTES_MAX, RECORD_BYTES_MAX, RangeRows, RangeScan, Read, Recovered, Refusal, Request,
        Routed, Row, Secret, SecretText, ServerCertificate, Session, Setup, Stream, StreamLines, Taken, Term,
        Text, Why, Wire, WireError, Work, Write,
    };
    #[cfg(feature = "service")]
    #[doc(inline)]
    pub use ovid_agent::{Database, SqlStatement, SqlTransaction, SqlValue};

    #[doc(inline)]
    pub use crate::registry::Registry;
}

#[cfg(feature = "service")]
pub mod service {
    //! A replicated service from one `apply` function.
    //!
    //! Implement [`StateMachine`], and pass a [`Simulation`] to [`service_main!`](crate::service_main). The
    //! resulting program runs the service with replication, sharding, snapshots and an HTTP port, and tests
    //! it under fault injection. `ovid new NAME` writes such a program.

    #[doc(inline)]
    pub use ovid_service::{Context, Replica, Simulation, StateMachine, Step, Table};

    #[doc(inline)]
    pub use crate::cli::service::run;
}

/// Everything that a [`service`] needs: `use ovid::prelude::*;`.
#[cfg(feature = "service")]
pub mod prelude {
    pub use std::collections::{BTreeMap, BTreeSet, VecDeque};
    pub use std::time::Duration;

    // The code that `JsonSchema` generates refers to the crate by name.
    pub use ovid_service::schemars::{self, JsonSchema};
    pub use serde::{Deserialize, Serialize};
    pub use serde_json::{Value, json};

    pub use crate::rng::Rng;
    pub use crate::service::{Context, Simulation, StateMachine, Step, Table};
}

/// Wrappers that add a capability to an agent of your own.
#[cfg(feature = "boxes")]
pub mod agents {
    /// Runs any agent on an overlay network. The agent can then reach thousands of other agents while
    /// connecting to only a few.
    pub mod overlaid {
        #[doc(inline)]
        pub use ovid_overlay::overlaid::Overlaid;
    }

    /// The types in the [`Options`](crate::member::Options) of an overlay.
    pub mod overlay {
        #[doc(inline)]
        pub use ovid_overlay::{Dialect, OptionsError};
    }

    /// Partitions a service into shards by the keys in its messages, and moves keys between shards without
    /// interrupting clients.
    pub mod shard {
        #[doc(inline)]
        pub use ovid_log::shard::{Divisible, division};
    }
}

/// Configurations, which place agents in boxes and connect them.
#[cfg(feature = "boxes")]
pub mod config {
    #[doc(inline)]
    pub use ovid_server::config::{AgentId, BoxSettings, Configuration, Entry, Finding, Format};

    #[doc(inline)]
    pub use crate::registry::read;
}

/// The addresses of servers.
pub mod grid {
    #[doc(inline)]
    pub use ovid_agent::grid::{BoxAddress, BoxAddressError, Grid, GridError, ServerId};
}

/// The settings and the status of a server, for simulations of entire servers.
#[cfg(feature = "boxes")]
pub mod server {
    #[doc(inline)]
    pub use ovid_server::server::{
        ExperimentSetup, LinkSettings, OverlaySetup, PeerState, PeerStatus, PortKind, ReplyFraming, Server,
        Settings, Status,
    };

    #[doc(inline)]
    pub use crate::registry::BoxSetup;
}

/// The batches in which an [`Input`](crate::agent::Input) delivers messages and frames.
pub mod wire {
    #[doc(inline)]
    pub use ovid_agent::wire::{FrameTooLong, LengthFrames, Messages};
}

/// Time as nanoseconds since the host started. Nothing here reads a clock; the host passes the time in.
pub mod time {
    #[doc(inline)]
    pub use ovid_agent::time::{Calendar, POSSIBLE_FROM_MS, Time};
}

/// Deterministic random numbers (xoshiro256++). A seed gives the same sequence on every machine and in every
/// version.
pub mod rng {
    #[doc(inline)]
    pub use ovid_agent::rng::{Probability, ProbabilityError, Rng};
}

#[cfg(feature = "service")]
pub mod sim {
    //! Deterministic simulation: virtual time, network, disks, faults and checkers. All random choices derive
    //! from one seed; there is no thread, clock or socket.
    //!
    //! There are two hosts. [`World`] runs bare agents, thousands of them if need be;
    //! [`servers::ServerWorld`] runs entire servers over simulated byte streams. A [`Scenario`] is a service
    //! in such a world together with the properties that it must satisfy.

    // Use the full path of the function, because `ovid_sim::explore` also names a module, which must not be
    // exported.
    #[doc(inline)]
    pub use ovid_sim::explore::explore;
    #[doc(inline)]
    pub use ovid_sim::{
        Announcement, Answer, BrokenRule, Carrier, Checker, CommandOutcome, ConnectionId, Contents, Damage,
        Delay, Digest, Exploration, FailureModel, Fault, Faults, Figures, Happened, HttpOutcome, HttpReply,
        LinkState, Model, OUTSIDE, Outcome, OutsideEvent, PartitionId, Plan, PlanError, ReceivedCommand,
        RequestId, Scenario, SentRequest, Service, Settings, Severity, ShortestPath, Shrunk, UNDECIDED,
        Violation, World, parse_faults, replay_command, run_safely, run_service, scramble, shrink, validate,
    };

    #[cfg(feature = "full")]
    #[doc(inline)]
    pub use crate::scenarios::scenarios;

    /// The scenarios of the chatroom lab.
    #[cfg(feature = "full")]
    pub mod chatroom {
        #[doc(inline)]
        pub use ovid_testbed::sim::chatroom::{Chatroom, OverlayChatroom};
    }

    /// A linearizability checker for histories of calls.
    pub mod linear {
        #[doc(inline)]
        pub use ovid_sim::linear::{
            CallId, History, Model, Register, RegisterInput, RegisterOutput, Verdict,
        };
    }

    /// Simulation of entire servers, including their links, over simulated byte streams.
    #[cfg(feature = "full")]
    pub mod servers {
        #[doc(inline)]
        pub use ovid_testbed::sim::servers::{
            ClientSocket, Datagrams, Happening, LabSettings, Maker, Saboteur, Seen, ServerWorld, Streams,
            Visitor, box_addresses, lab, lab_addresses, overlay_lab,
        };

        #[doc(inline)]
        pub use crate::registry::boxes;
    }
}

#[cfg(feature = "boxes")]
pub mod member {
    //! Membership as a library: a program joins an overlay network of up to thousands of members, and has
    //! links to only a few of them, its neighbours.
    //!
    //! A member has a changing set of neighbours, through which it can reach all other members. There is no
    //! central server and no list of all members.
    //!
    //! ```no_run
    //! use ovid::member::{MemberEvent, MemberSettings, RunningMember};
    //!
    //! fn main() -> anyhow::Result<()> {
    //!     let settings = MemberSettings::listen("127.0.0.1:7001")?.join("127.0.0.1:7000")?;
    //!     let member = RunningMember::start(settings)?;
    //!     for event in member.events() {
    //!         match event {
    //!             MemberEvent::LinkUp(peer) => {
    //!                 println!("neighbours: {:?}", member.peers()?);
    //!                 member.send(peer, "hello, neighbour")?;
    //!                 member.broadcast("hello, all")?;
    //!             }
    //!             MemberEvent::LinkDown(peer, why) => println!("{peer} is gone: {why}"),
    //!             MemberEvent::Message { from, bytes } | MemberEvent::Broadcast { from, bytes } => {
    //!                 println!("{from}: {}", String::from_utf8_lossy(&bytes));
    //!             }
    //!             _ => {}
    //!         }
    //!     }
    //!     Ok(())
    //! }
    //! ```
    //!
    //! A program that is a state machine ([`Application`]) runs on a [`RunningApplication`]. It also runs
    //! unchanged in the simulator, where [`Participant`] wraps it as an agent.
    //!
    //! The interface follows the Erlang library `gen_hypar`, which gives a program `link_up`, `link_down` and
    //! `message`.

    #[doc(inline)]
    pub use ovid_server::member::{
        Application, Member, MemberError, MemberEvent, MemberId, MemberSettings, Members, Options,
        Participant, RunningApplication, RunningMember, SendError,
    };
}

pub mod trace {
    //! Traces: the events of a run, real or simulated, with one JSON object per line. Servers and the
    //! simulator write them; tools read and draw them. Logical clocks are computed afterwards, since the
    //! message formats of the labs have no room for them.
    //!
    //! A [`Writer`] writes a trace and [`Trace`] reads it. A [`History`] matches sends with receives and
    //! knows which event could have caused which. It can be exported as a page for a browser ([`page`]), as a
    //! `ShiViz` log ([`shiviz`]) and as a table ([`stats`]).

    #[doc(inline)]
    pub use ovid_trace::{
        Clocks, Event, History, Messages, Odd, Oddity, ReadError, Trace, Vector, What, Writer,
    };

    /// A trace as a self-contained web page.
    pub mod page {
        #[doc(inline)]
        pub use ovid_trace::page::write;
    }

    /// A trace as a `ShiViz` log.
    pub mod shiviz {
        #[doc(inline)]
        pub use ovid_trace::shiviz::{PARSER, write, write_whole_clocks};
    }

    /// A trace as a table.
    pub mod stats {
        #[doc(inline)]
        pub use ovid_trace::stats::{Counts, Stats};
    }
}
