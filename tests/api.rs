//! Tests of the supported interface under `ovid::`.

use std::time::Duration;

use ovid::agent::Registry;
use ovid::config::{self, Format};
use ovid::server::{BoxSetup, ExperimentSetup, PortKind, Settings};
use ovid::sim::servers::{Maker, ServerWorld, Streams, box_addresses, boxes};
use ovid_kvs::Kvs;

/// Imports the items of each module, so that this file compiles only if they exist.
macro_rules! documented {
    ($($($module:ident)::+: $($item:ident)+;)+) => {$(
        #[expect(unused_imports, reason = "it only has to compile")]
        const _: () = {
            use ovid::$($module)::+::{$($item),+};
        };
    )+};
}

// The paths that the API documentation of a release has shown. Users' programs depend on each of them.
documented! {
    agent: Agent AgentBytes AnyAgent Applied Attrs Audience Carries CommandExit CommandResult Commands
        Configure Conn DRAINED_BYTES Database Dest DiskSpace Division Done DueRequest Entry Epoch ErasedAgent
        Exchange Fetch Found Framing HostCommand HttpAccess HttpRequest HttpResponse HttpSettings Index Input
        JsonMessage Key LogKeeper LogMember LogStatus Lsn Mistake NetworkEvent NetworkRequest NoMessage
        Opening Outbox Outcome Output PasswordCost Peer Port PortId QUEUE_BYTES_MAX RECORD_BYTES_MAX RangeRows
        RangeScan Read Recovered Refusal Registry Request Routed Row Secret SecretText ServerCertificate
        Session Setup SqlStatement SqlTransaction SqlValue Stream StreamLines Taken Term Text Why Wire
        WireError Work Write;
    agents::overlaid: Overlaid;
    agents::overlay: Dialect OptionsError;
    agents::shard: Divisible division;
    cli: EXIT_USAGE File run run_with run_with_files;
    config: AgentId BoxSettings Configuration Entry Finding Format read;
    grid: BoxAddress BoxAddressError Grid GridError ServerId;
    member: Application Member MemberError MemberEvent MemberId MemberSettings Members Options Participant
        RunningApplication RunningMember SendError;
    prelude: BTreeMap BTreeSet Context Deserialize Duration JsonSchema Rng Serialize Simulation StateMachine
        Step Table Value VecDeque json schemars;
    rng: Probability ProbabilityError Rng;
    server: BoxSetup ExperimentSetup LinkSettings OverlaySetup PeerState PeerStatus PortKind ReplyFraming
        Server Settings Status;
    service: Context Replica Simulation StateMachine Step Table run;
    sim: Announcement Answer BrokenRule Carrier Checker CommandOutcome ConnectionId Contents Damage Delay
        Digest Exploration FailureModel Fault Faults Figures Happened HttpOutcome HttpReply LinkState Model
        OUTSIDE Outcome OutsideEvent PartitionId Plan PlanError ReceivedCommand RequestId Scenario SentRequest
        Service Settings Severity ShortestPath Shrunk UNDECIDED Violation World explore parse_faults
        replay_command run_safely run_service scenarios scramble shrink validate;
    sim::chatroom: Chatroom OverlayChatroom;
    sim::linear: CallId History Model Register RegisterInput RegisterOutput Verdict;
    sim::servers: ClientSocket Datagrams Happening LabSettings Maker Saboteur Seen ServerWorld Streams Visitor
        box_addresses boxes lab lab_addresses overlay_lab;
    time: Calendar POSSIBLE_FROM_MS Time;
    trace: Clocks Event History Messages Odd Oddity ReadError Trace Vector What Writer;
    trace::page: write;
    trace::shiviz: PARSER write write_whole_clocks;
    trace::stats: Counts Stats;
    wire: FrameTooLong LengthFrames Messages;
}

#[test]
fn the_registry_lists_current_and_former_names() {
    let registry: Registry = Registry::builtin().with::<Kvs>("mine").with_former_name("older", "mine");
    let names: Vec<&str> = registry.names().collect();
    assert!(names.is_sorted(), "{names:?}");
    for name in ["talk-demo", "kvs", "mine", "older"] {
        assert!(names.contains(&name) && registry.knows(name), "{name} is not in {names:?}");
    }
    assert!(registry.division("older").is_some());
    assert_eq!(Registry::empty().with_former_name("older", "absent").names().count(), 0);
}

#[test]
fn a_box_runs_with_the_registry_of_its_setup() {
    let text = r#"{
        "store": {"type": "mine", "box": "10.0.0.1:4000", "attrs": {"log": "local"}},
        "client": {"type": "client", "box": "10.0.0.1:4000", "routes": {"kvs": {"store": 1}}}
    }"#;
    assert!(config::read(text, Format::Json, &Registry::builtin()).is_err());
    let registry = Registry::builtin().with::<Kvs>("mine");
    let configuration = config::read(text, Format::Json, &registry).unwrap();
    let addresses = box_addresses(&configuration);
    let tune = move |_: &mut Settings, setup: &mut BoxSetup| {
        *setup = BoxSetup {
            address: setup.address,
            configuration: setup.configuration.clone(),
            registry: registry.clone(),
            seed: 1,
            secret: None,
            unix_ms_at_start: setup.unix_ms_at_start,
            experiment: ExperimentSetup::default(),
        };
    };
    let maker: Maker = boxes(configuration, Registry::empty(), tune);
    let mut world = ServerWorld::new(addresses, Streams::default(), 1, maker);
    world.start(0);
    let session = world.connect(0, PortKind::Masters);
    world.send(session, b"attach client\nput k v\nget k\n");
    world.run_for(Duration::from_secs(5));
    assert_eq!(world.take(session), b"attached client\nok\nvalue v\n");
}
