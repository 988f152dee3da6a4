//! The paths that version 0.1 made public but that are not part of the supported interface. Code that uses
//! them still compiles, but they are hidden from the documentation and get no new items.

#![allow(deprecated, reason = "version 0.1 has these paths")]

pub(crate) mod agents {
    #[cfg(feature = "full")]
    pub mod bayou {
        pub use ovid_labs::bayou::{Flaw, Server};
        pub mod client {
            pub use ovid_labs::bayou::client::Client;
        }
        pub mod message {
            pub use ovid_labs::bayou::message::{Connection, Message, Operation, Request};
        }
        pub mod writes {
            pub use ovid_labs::bayou::writes::{
                Change, Missing, Progress, Songs, Stamp, Version, Write, Writes,
            };
        }
    }
    #[cfg(feature = "full")]
    pub mod chain {
        pub use ovid_labs::chain::{Chain, ChainMessage, Flaw, Update};
    }
    #[cfg(feature = "full")]
    pub mod chat {
        pub use ovid_grid::talk_demo::{Chat, ChatMessage, Said, What};
    }
    pub mod chatroom {
        pub use ovid_server::chatroom::{COMMANDS, Chatroom, LogFull, MessageLog};
    }
    #[cfg(feature = "full")]
    pub mod commit {
        pub use ovid_labs::commit::{Body, Change, Commit, Flaw, Message, Open, State};
    }
    #[cfg(feature = "full")]
    pub mod dht {
        pub use ovid_herd::dht::{
            Dht, DhtError, DhtEvent, DhtInput, DhtSettings, Found, GROUP_NAME_BYTES_MAX, LIFETIME_MAX, SLOTS,
            Search, Traffic, Transmission, VALUE_BYTES_MAX, Work,
        };
        pub mod id {
            pub use ovid_herd::dht::id::{Distance, Id};
        }
        pub mod keys {
            pub use ovid_herd::dht::keys::{NodeKey, PUZZLE_BITS, PublicKey, Scheme};
        }
    }
    #[cfg(feature = "full")]
    pub mod dummy {
        pub use ovid_grid::dummy::Dummy;
    }
    pub mod front {
        pub use ovid_log::front::{FRONT, Front, SHARDS_MAX};
    }
    #[cfg(feature = "full")]
    pub mod gossip {
        pub use ovid_gossip::daemon::{Gossip, Key, check_overlay_name};
        pub mod checks {
            pub use ovid_gossip::daemon::checks::{CHECKS_MAX, CheckError, CheckOutput, Checks, validate};
        }
        pub mod cluster {
            pub use ovid_gossip::daemon::cluster::{
                Cluster, ClusterEvent, ClusterSettings, ITEM_BYTES_MAX, ITEMS_BYTES_MAX, ItemError, MemberId,
                MemberView, PacketCounters, Record, Transmission,
            };
            pub mod keys {
                pub use ovid_gossip::daemon::cluster::keys::{Key, KeyError, Keyring, Receiver, Way};
            }
        }
        pub mod consul {
            pub use ovid_gossip::daemon::consul::{
                Consul, Outcome, Settings, WAIT_MAX, WAITING_MAX, datacenters, no_datacenter, refusal,
            };
            pub mod definition {
                pub use ovid_gossip::daemon::consul::definition::{
                    ServiceDefinition, check, service, status,
                };
            }
            pub mod fields {
                pub use ovid_gossip::daemon::consul::fields::{FieldError, Fields, duration};
            }
        }
        pub mod coordinate {
            pub use ovid_gossip::daemon::coordinate::{Coordinate, Position};
        }
        pub mod directory {
            pub use ovid_gossip::daemon::directory::{
                Directory, EVENTS_MAX, Host, Instance, LIVENESS, Name, Topic, ip, liveness, metadata,
            };
        }
        pub mod dns {
            pub use ovid_gossip::daemon::dns::{Dns, DomainError, Questions, Transport, framed};
        }
        pub mod files {
            pub use ovid_gossip::daemon::files::ServiceFiles;
        }
        pub mod gossiperl {
            pub use ovid_gossip::daemon::gossiperl::{
                Access, Datagram, Happened, Host, LocalClients, Output, Overlay, Overlays, Protocol, Row,
                Saved, Settings,
            };
            pub mod channel {
                pub use ovid_gossip::daemon::gossiperl::channel::{Datagram, Host};
            }
            pub mod cipher {
                pub use ovid_gossip::daemon::gossiperl::cipher::{
                    KeyId, Keyring, Nonces, OVERLAP, Opened, PACKET_BYTES_MAX,
                };
            }
            pub mod clients {
                pub use ovid_gossip::daemon::gossiperl::clients::{
                    CLIENTS_MAX, Happened, LocalClients, Row, is_client,
                };
            }
            pub mod daemons {
                pub use ovid_gossip::daemon::gossiperl::daemons::Daemons;
            }
            pub mod liveness {
                pub use ovid_gossip::daemon::gossiperl::liveness::{Change, Checks, Liveness, State};
            }
            pub mod message {
                pub use ovid_gossip::daemon::gossiperl::message::{
                    Digest, DigestAck, DigestError, DigestEvent, DigestExit, DigestForwardedAck,
                    DigestMember, DigestSubscribe, DigestSubscribeAck, DigestSubscription,
                    DigestSubscriptions, DigestUnsubscribe, DigestUnsubscribeAck, Envelope, KINDS, Message,
                    Published, decode, encode,
                };
            }
            pub mod rest {
                pub use ovid_gossip::daemon::gossiperl::rest::{Access, Output, Overlays, Saved, is_route};
            }
            pub mod settings {
                pub use ovid_gossip::daemon::gossiperl::settings::{
                    Multicast, Settings, SettingsError, seed,
                };
            }
            pub mod statistics {
                pub use ovid_gossip::daemon::gossiperl::statistics::{Statistics, Way};
            }
            pub mod thrift {
                pub use ovid_gossip::daemon::gossiperl::thrift::{
                    Kind, Malformed, Reader, Value, write_end, write_field, write_header,
                };
            }
        }
        pub mod handlers {
            pub use ovid_gossip::daemon::handlers::{
                ANSWER_BYTES_MAX, Handler, HandlerError, HandlerOutput, Handlers, MemberChange,
            };
        }
        pub mod model {
            pub use ovid_gossip::daemon::model::{
                Check, CheckDefinition, Command, Event, Member, MemberState, Probe, Query, Service, Status,
                Tls, Weights,
            };
        }
        pub mod page {
            pub use ovid_gossip::daemon::page::{Page, choices};
        }
        pub mod prometheus {
            pub use ovid_gossip::daemon::prometheus::{Count, counts, metrics, targets};
        }
    }
    #[cfg(feature = "full")]
    pub mod herd {
        pub use ovid_herd::groups::{Herd, PORT_DEFAULT};
        pub mod charter {
            pub use ovid_herd::groups::policy::{
                AHEAD_MS_MAX, Change, Changes, FOR_GOOD, MEMBERS_MAX, Member, NICK_BYTES_MAX, Refused, Role,
                Setting, TOPIC_BYTES_MAX, Ticket,
            };
            renamed! {
                Charter = ovid_herd::groups::policy::GroupPolicy;
                Ruling = ovid_herd::groups::policy::PolicyChange;
                RulingError = ovid_herd::groups::policy::PolicyError;
            }
        }
        pub mod clock {
            pub use ovid_herd::groups::clock::{Clock, Moment};
        }
        pub mod console {
            pub use ovid_herd::groups::console::{Answer, GroupLine, MessageLine, Outcome, PersonLine};
        }
        pub mod follower {
            pub use ovid_herd::groups::follower::{
                Counts, Follower, FollowerEvent, Me, Transmission, WriteError,
            };
        }
        pub mod group {
            pub use ovid_herd::groups::group::{
                Access, GroupRef, GroupSecret, INVITATION_PREFIX, Invitation, InvitationError,
                NAME_BYTES_MAX, NODES_MAX, NameError,
            };
        }
        pub mod history {
            pub use ovid_herd::groups::history::{AHEAD_MS_MAX, History, Inventory, Limits, Refused, Run};
        }
        pub mod keys {
            pub use ovid_herd::groups::keys::{Envelope, KeyId, Keyring, Opened, SealError, Sealed};
        }
        pub mod lan {
            pub use ovid_herd::groups::lan::{GROUP, Lan};
        }
        pub mod message {
            pub use ovid_herd::groups::message::{
                AFTER_MAX, BODY_BYTES_MAX, Content, GroupId, Kind, Message, MessageId, MessageName, Place,
                Stream, TEXT_BYTES_MAX,
            };
        }
        pub mod names {
            pub use ovid_herd::groups::names::{Names, is_nick};
        }
        pub mod node {
            pub use ovid_herd::groups::node::{
                CommandError, GROUPS_MAX, Group, Node, NodeEvent, NodeSettings, NodeSetup,
            };
        }
        pub mod packet {
            pub use ovid_herd::groups::packet::Packet;
        }
        pub mod person {
            pub use ovid_herd::groups::person::{
                BoxKey, Identity, KeyError, PersonId, Signature, read_seed, seed_letters,
            };
        }
        pub mod presence {
            pub use ovid_herd::groups::presence::{
                AWAY_BYTES_MAX, CALLS_MAX, Change, NICK_BYTES_MAX, People, Person, Presence,
            };
        }
        pub mod secrets {
            pub use ovid_herd::groups::secrets::Secrets;
        }
        pub mod stored {
            pub use ovid_herd::groups::stored::Stored;
        }
    }
    #[cfg(feature = "full")]
    pub mod herd_original {
        pub use ovid_herd::original::HerdManager;
        pub mod control {
            pub use ovid_herd::original::control::{Control, Node};
        }
        pub mod manager {
            pub use ovid_herd::original::manager::Manager;
        }
        pub mod registration {
            pub use ovid_herd::original::registration::{PERIOD, Registration, TOKEN};
        }
    }
    #[cfg(feature = "full")]
    pub mod irc {
        pub use ovid_irc::{
            Accounts, Admission, Cap, Channel, Entry, Event, Events, HistoryRequest, Irc, IrcServer, Kind,
            Member, ModeChange, Moment, Output, Part, Person, Place, Progress, Request, Rules, Said, Service,
            Stamp, Tags, Topic,
        };
    }
    #[cfg(feature = "full")]
    pub mod jetstream {
        pub use ovid_log::jetstream::{JetStream, Login, Message, Server, Settings};
    }
    #[cfg(feature = "full")]
    pub mod kvs {
        pub use ovid_kvs::{
            Answer, Ask, Client, ClientMessage, ClientSession, KEY_BYTES_MAX, Kvs, KvsMessage, Operation,
            RetryPolicy, VALUE_BYTES_MAX,
        };
        renamed! { Patience = RetryPolicy; }
    }
    #[cfg(feature = "full")]
    pub mod ledger {
        pub use ovid_log::ledger::Ledger;
    }
    #[cfg(feature = "full")]
    pub mod messenger {
        pub use ovid_chat::service::{
            ARCHIVE_STATUS, AccountAnswer, AccountQuery, CLASS_CLIENT_SERVED, CLASS_PORT,
            CLUSTER_TOKENS_FROM, ClientInstance, ClusterIdentity, ClusterKey, ClusterSettings, Clusters,
            Command, Conversation, ConversationId, DISCOVERY_PORT, Discovery, DiscoveryEvent, Effect,
            GroupChange, Home, IRC_SERVED, Imported, Kind, Limits, MessageNumber, Messages, Messenger,
            MessengerMessage, Origin, Outcome, PAGE_SERVED, Place, Progress, ProposalResult, ReadRequest,
            ReadResult, Record, Refused, RemotePlace, Sequence, ServerLoad, ShardCommand, ShardPost,
            SharedSecret, State, Stored, Target, User, UserId, is_name,
        };
        renamed! { const LOOK_TOKENS_FROM: u64 = CLUSTER_TOKENS_FROM; }
        renamed! {
            Heard = DiscoveryEvent;
            Reading = ReadResult;
            Settled<'a> = ProposalResult<'a>;
            There = RemotePlace;
            Wanted = ReadRequest;
        }
        pub mod client {
            pub use ovid_chat::service::client::{
                Answer, Client, ClientEvent, ClientOptions, ClientOutput, MessageLocation, Recipient,
            };
            renamed! { Spot = MessageLocation; }
        }
        pub mod file_import {
            pub use ovid_chat::service::file_import::{Account, Form, Header, Part, SourceKey, Step, Text};
        }
        pub mod shards {
            pub use ovid_chat::service::shards::{Member, ShardFront, ShardMessage};
        }
    }
    pub mod overlay {
        pub use ovid_overlay::deprecated::{decode_hypar, encode_hypar, hypar_sender};
        pub use ovid_overlay::{
            Application, Arrival, Blob, Broadcast, BroadcastMessage, BroadcastOptions, CachedMessage,
            Control, Delivered, Dialect, Effect, Flood, FloodCounts, FloodMessage, HyParView, Id, Island,
            Layer, LayerInput, LinkedNode, Member, MemberEvent, MemberId, MemberSettings, Members,
            MeshRecord, Message, MessageId, Net, NoLayer, Node, NodeEvent, NodeSetup, Nothing, ONE_SHOT_PORT,
            Options, OptionsError, OverlayEvent, Participant, Payload, Place, Plain, Plumtree,
            PlumtreeCounts, PlumtreeMessage, PlumtreeOptions, Reason, Refused, Run, SendError, Sends,
            ServerEntry, ServerState, ServerTable, Service, ServiceMessage, ServiceOptions, Watermark,
        };
        renamed! { const BY_POST: ovid_agent::Port = ONE_SHOT_PORT; }
        renamed! {
            Census<I> = ServerTable<I>;
            Entry = ServerEntry;
            Happening<I, M> = LayerInput<I, M>;
            Kept = CachedMessage;
            Mark<I> = Watermark<I>;
            News<I> = OverlayEvent<I>;
            State = ServerState;
        }
    }
    #[cfg(feature = "full")]
    pub mod paxos {
        pub use ovid_labs::paxos::{Ballot, Chat, Flaw, Paxos, PaxosMessage, Proposal, Slot, Value};
    }
    pub mod raft {
        pub use ovid_log::raft::{
            Append, Candidacy, Founding, FromLocal, LaterRecords, Membership, Message, Options, OptionsError,
            RECORD_BYTES_MAX, Raft, Reads, RecordReader, Rejection, RuleSwitches, Snapshot, found_restored,
            later_records, log_number,
        };
        renamed! { Laws = RuleSwitches; }
    }
    pub mod replicated {
        pub use ovid_log::replicated::{
            Change, ChangeError, Goal, HostEvent, HostRequest, Identity, LOG_ROUTE, LogInput, LogOutbox,
            LogOutput, MemberId, MemberRole, Replicated, ReplicatedLog, ReplicatedMessage, Status,
        };
        renamed! { Standing = MemberRole; }
    }
    #[cfg(feature = "full")]
    pub mod tty {
        pub use ovid_grid::tty::{Tty, printable};
    }
    #[cfg(feature = "full")]
    pub mod web_chat {
        renamed! { WebChat = ovid_irc::web_client::WebFrontEnd; }
    }
}

#[cfg(feature = "full")]
pub mod bench {
    pub use ovid_testbed::bench::{BadOption, Setup};
    pub mod bare {}
    pub mod baseline {
        pub use ovid_testbed::bench::baseline::{Kind, run};
    }
    pub mod boxes {
        pub use ovid_testbed::bench::boxes::BoxesFile;
    }
    pub mod broadcast {
        pub use ovid_testbed::bench::broadcast::{Options, run};
    }
    pub mod chat {
        pub use ovid_chat::bench::{Options, run};
        pub mod archive {
            pub use ovid_chat::bench::archive::{Options, run};
        }
    }
    pub mod detect {
        pub use ovid_testbed::bench::detect::{Options, run};
    }
    pub mod feed {
        pub use ovid_testbed::bench::feed::{FeedError, feed, own_cpu};
    }
    pub mod fleet {
        pub use ovid_testbed::bench::fleet::{Fleet, PortInUse};
    }
    pub mod gossip {
        pub use ovid_gossip::bench::{Options, run};
        pub use ovid_testbed::bench::namespace::enter_namespace;
    }
    pub mod groups {
        pub use ovid_testbed::bench::groups::{Folder, Group, end_on_signals, is_ending};
    }
    pub mod herd {
        pub use ovid_herd::bench::{Options, run};
    }
    pub mod idle {
        pub use ovid_testbed::bench::idle::run;
    }
    pub mod latency {
        pub use ovid_testbed::bench::latency::{Options, run};
    }
    pub mod log {
        pub use ovid_chat::bench::log::Chat;
        pub use ovid_testbed::bench::log::Options;

        pub use crate::log_bench::{Engine, run};
    }
    pub mod machine {
        pub use ovid_testbed::bench::machine::{facts, summary};
    }
    pub mod master {
        pub use ovid_testbed::bench::master::{ANSWER_LIMIT, Master};
    }
    pub mod naive {}
    pub mod nats {}
    pub mod node {
        pub use ovid_testbed::bench::node::Node;
    }
    pub mod observer {}
    pub mod overlay {
        pub use ovid_testbed::bench::overlay::{Options, run};
    }
    pub mod report {
        pub use ovid_testbed::bench::report::{Progress, Report, Table, milliseconds, spread};
    }
    pub mod sample {}
    pub mod shards {
        pub use ovid_kvs::bench::{Options, run};
    }
    pub mod startup {
        pub use ovid_testbed::bench::startup::run;
    }
    pub mod stats {
        pub use ovid_testbed::bench::stats::{Shuffle, as_f64, median, percentile, range, sorted};
    }
    pub mod system {
        pub use ovid_testbed::bench::system::{Ports, ProcessSpec, System, split_words};
    }
    pub mod usage {
        pub use ovid_testbed::bench::usage::{Memory, Usage, is_stopped, resident_kib_max};
    }
    pub mod verify {
        pub use ovid_testbed::bench::verify::{
            Expected, MESSAGE_BYTES_MIN, MESSAGES_MAX, number_of, push_message, sender_and_number,
        };
    }
}

#[cfg(feature = "full")]
pub mod chaos {
    pub use ovid_kvs::chaos::{Report, run, run_on, run_sharded};
    pub use ovid_testbed::chaos::{Options, Progress};
    pub mod book {
        use super::recorder;
        renamed! {
            Book = recorder::Recorder;
            Event = recorder::Event;
            Judgement = recorder::Findings;
        }
    }
    pub mod chat {
        pub use ovid_chat::chaos::{Report, run, run_on, run_sharded};
        pub mod book {
            use super::history;
            renamed! {
                Book = history::History;
                Counts = history::Counts;
                Judgement = history::Findings;
                LifeId = history::InstanceId;
                MessageId = history::MessageId;
                Silence = history::Silence;
            }
        }
        pub mod clusters {
            pub use ovid_chat::chaos::clusters::{Clusters, check_ports};
        }
        pub mod history {
            pub use ovid_chat::chaos::history::{Counts, Findings, History, InstanceId, MessageId, Silence};
        }
        pub mod plan {
            pub use ovid_chat::chaos::plan::{MESSAGE_BYTES_MAX, NOBODY, Person, Plan, Room, TAGS, To, bit};
        }
        pub mod user {
            pub use ovid_chat::chaos::user::{Phase, SharedState, User};
            renamed! { Desk = SharedState; }
        }
    }
    pub mod clients {
        pub use ovid_kvs::chaos::clients::Clients;
    }
    pub mod engine {
        pub use ovid_testbed::chaos::engine::Engine;
    }
    pub mod faults {
        pub use ovid_testbed::chaos::faults::{Fault, FaultKind, FaultSchedule, ScheduledFault};
    }
    pub mod gossip {
        pub use ovid_gossip::chaos::{Report, SETTLE_LIMIT, run};
        pub mod agreement {
            pub use ovid_gossip::chaos::agreement::{
                Known, ListedMember, ListedService, Offer, Offers, Truth, differences,
            };
        }
        pub mod daemons {
            pub use ovid_gossip::chaos::daemons::Daemons;
        }
        pub mod findings {
            pub use ovid_gossip::chaos::findings::{
                DUE_AFTER, Findings, MISSING_MAX, Missing, NOTICE_MAX, Published,
            };
        }
        pub mod logs {
            pub use ovid_gossip::chaos::logs::{EVENT, LogReader};
        }
        pub mod programs {
            pub use ovid_gossip::chaos::programs::{Counts, Programs, WorkloadState};
            renamed! { Ledger = WorkloadState; }
        }
        pub mod timeline {
            pub use ovid_gossip::chaos::timeline::{Absence, Contact, Span, Timeline};
        }
    }
    pub mod grid {
        pub use ovid_kvs::chaos::grid::{Grid, check_ports};
        pub use ovid_testbed::chaos::{control_of, is_used};
    }
    pub mod herd {
        pub use ovid_herd::chaos::{Report, SETTLE_LIMIT, run};
        pub mod findings {
            pub use ovid_herd::chaos::findings::Findings;
        }
        pub mod groups {
            pub use ovid_herd::chaos::groups::{Group, Kind, groups};
        }
        pub mod ledger {
            pub use ovid_herd::chaos::evidence::{
                Counts, Evidence, Listing, Page, Post, number_of, numbers_of, text_of,
            };
            renamed! { Ledger = ovid_herd::chaos::evidence::EvidenceCollector; }
        }
        pub mod nodes {
            pub use ovid_herd::chaos::nodes::{Node, Nodes, is_for_now};
        }
        pub mod people {
            pub use ovid_herd::chaos::people::{People, Surroundings, write_to_all};
        }
    }
    pub mod members {
        pub use ovid_testbed::chaos::members::{Members, Service, member_of, name_of, on_each, spread};
        pub mod faults {
            pub use ovid_testbed::chaos::members::faults::{FIXED, Fault, Moving, PlannedFault, plan};
        }
        pub mod hosts {
            pub use ovid_testbed::chaos::members::hosts::{FREE, Hosts, check_ports};
        }
        pub mod journal {
            pub use ovid_testbed::chaos::members::journal::{Journal, Record, START, What, mark_start};
        }
    }
    pub mod network {
        pub use ovid_testbed::chaos::network::{Network, check, enter};
    }
    pub mod recorder {
        pub use ovid_kvs::chaos::recorder::{Event, Findings, Recorder};
    }
    pub mod servers {
        pub use ovid_testbed::chaos::servers::{
            Disk, Launch, NetworkLinks, Servers, check, launch, own_program,
        };
        renamed! { Cables = NetworkLinks; }
    }
    pub mod strikes {
        use super::faults;
        renamed! {
            Blow = faults::Fault;
            Kind = faults::FaultKind;
            Strike = faults::ScheduledFault;
            Strikes = faults::FaultSchedule;
        }
    }
}

#[cfg(feature = "full")]
pub mod compute {
    pub use ovid_agent::compute::{MEMORY_KIB_MAX, PASSES_MAX, compute};
}

pub mod config {
    pub use ovid_server::config::{
        AgentId, BOX_TYPE, BoxSettings, CONTROL_PORT_ABOVE, ChatNode, Configuration, Document, Entry,
        Finding, Format, HttpPort, IdError, LOG_ATTR, LogChoice, Nodes, NodesFile, OVERLAY_ATTR,
        OverlayChoice, PART_ATTR, Part, Reported, RouteTargets, Shards, SharedLog, TlsSettings, read_nodes,
        read_nodes_file,
    };

    pub use crate::registry::read;
}

pub mod embed {
    pub use ovid_server::embed::{Embedded, Ended};
}

pub mod grid {
    pub use ovid_agent::grid::{
        BoxAddress, BoxAddressError, Grid, GridError, LINK_BASE_DEFAULT, LINK_BASE_MIN, MASTER_PORT_MIN,
        Port, ServerId, check_master_port,
    };
    pub mod hosts {
        pub use ovid_agent::grid::hosts::{address_of, is_localhost, name_of, shown, socket_of};
    }
}

#[cfg(feature = "full")]
pub mod maelstrom {
    pub mod checkers {
        pub use ovid_checkers::workloads::{
            counter, echo, kafka, quantiles, registers, set, transactions, unique_ids,
        };
    }
    pub mod codes {
        pub use ovid_maelstrom::codes::{Code, meaning};
    }
    pub mod history {
        pub use ovid_checkers::history::{
            CounterCall, Finding, KafkaAnswer, KafkaCall, Model, Operation, Outcome, RegisterAnswer,
            RegisterCall, SetCall, Step, TransactionKind, Validity, Verdict,
        };
    }
    pub mod message {
        pub use ovid_maelstrom::message::{
            Body, Head, Message, Party, Service, UnknownParty, body, read_head,
        };
    }
    pub mod nemesis {
        pub use ovid_maelstrom::nemesis::{Fault, Nemesis, Step};
    }
    pub mod network {
        pub use ovid_maelstrom::network::{Conditions, Counts, Cut, Distribution, Latency, Network, Sent};
    }
    pub mod run {
        pub use ovid_maelstrom::run::{Input, Output, Phase, Run, Settings};
    }
    pub mod services {
        pub use ovid_maelstrom::services::{Services, error};
    }
    pub mod simulated {
        pub use crate::simulated::scenarios;
    }
    pub mod workload {
        pub use ovid_maelstrom::workload::{
            Answered, Asking, Client, Counter, Echo, End, Kafka, Limits, LinKv, Load, Recorder, Reply,
            Request, Sets, Tally, Timed, Topology, Transactions, UniqueIds, Workload,
        };
    }
}

pub mod reactor {
    pub use ovid_server::reactor::{Credentials, End, Handle, ListenAddresses, LookUp, Reactor, look_up};
    #[cfg(feature = "full")]
    pub use ovid_server::reactor::{SqlConnection, Trust};
    renamed! { Doors = ListenAddresses; }
}

pub mod seldom {
    pub use ovid_agent::log_throttle::should_log;

    pub use crate::deprecated::count;
}

pub mod server {
    pub use ovid_server::server::{
        Action, AgentStatus, BoxStatus, ConnId, Door, ExperimentSetup, LinkManager, LinkSettings, ListenerId,
        LogId, NeighbourStatus, OutQueue, Outputs, OverlaySetup, OverlayStatus, PeerState, PeerStatus,
        PortKind, PortStatus, ReplyFraming, Roster, Server, Settings, Status, WorkId,
    };

    pub use crate::deprecated::EntranceId;
    pub use crate::registry::BoxSetup;
    renamed! { EntranceId = ListenerId; }
}

#[cfg(feature = "full")]
pub mod store {
    pub use ovid_store::{
        Damage, Fault, Files, Folder, Inspection, LogStore, Opened, RECORD_BYTES_MAX, RowsView,
        STATE_BYTES_MAX, Scan, SegmentView, SlotView, StateView, StoppedStore, StoreError, TermRun, encode,
        scan,
    };
}

#[cfg(feature = "full")]
pub mod talk {
    pub use ovid_chat::blocking::{
        Answer, BlockingClient, Client, ClientEvent, ClientOptions, ClientOutput, Line, MessageLocation,
        Recipient, user_route,
    };
    renamed! {
        Spot = MessageLocation;
        Talk = BlockingClient;
    }
    pub mod http {
        pub use ovid_grid::http::{HttpError, exchange, request};
    }
}

pub mod text {
    pub use ovid_agent::text::{NotText, Shown, Utf8Reader, plain, printable, printable_bytes, stdout};
}

pub mod wire {
    pub use ovid_agent::wire::{
        Cut, Frame, FrameCutter, FrameError, FrameTooLong, Framing, HYPAR_OPENER, HyparCutter, HyparError,
        HyparFrame, LengthCutter, LengthFrames, LineCutter, LineError, Messages, NUMBER_BYTES_MAX,
        NumberError, PeerLine, Pieces, StreamCutter, StreamLines, box_of_first_line, box_ping_line, frame,
        is_tls, is_utf8, msg_prefix, note_bad_line, ping_line, put_number, take_number,
    };
    #[cfg(feature = "full")]
    pub mod irc {
        pub use ovid_irc::wire::{
            LINE_BYTES_MAX, Line, LineError, Reply, TAGS_BYTES_MAX, beginning, fold, matches_mask,
            parse_time, pieces, time_of,
        };
    }
    #[cfg(feature = "full")]
    pub mod proto {
        pub use ovid_chat::proto::{
            Account, Conversations, ConversationsRequest, ErrorCode, Group, GroupNews, Header, History,
            HistoryEnd, Login, Message, MessagesRequest, MessagesResponse, NetworkDiscoveryPacket, Numbering,
            Origin, PasswordChange, Position, Posted, Presence, ReadBy, Response, Route, SearchRequest, User,
            Welcome, WhoRequest, put_frame, read_route, swap_numbering,
        };
        pub mod route {
            pub use ovid_chat::proto::route::{Path, Payload};
        }
        pub mod network_discovery_packet {
            pub use ovid_chat::proto::network_discovery_packet::{Mode, Sender};
        }
        pub mod user {
            pub use ovid_chat::proto::user::Action;
        }
        pub mod group {
            pub use ovid_chat::proto::group::Action;
        }
        pub mod message {
            pub use ovid_chat::proto::message::{Action, Status, Type};
        }
        pub mod messages_request {
            pub use ovid_chat::proto::messages_request::Type;
        }
        pub mod header {
            pub use ovid_chat::proto::header::Type;
        }
        pub mod presence {
            pub use ovid_chat::proto::presence::Entry;
        }
        pub mod conversations {
            pub use ovid_chat::proto::conversations::Entry;
        }
    }
}
