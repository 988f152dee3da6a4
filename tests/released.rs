//! Tests that programs written for a release still compile.
//!
//! The files in `released/` name each public item with its fields, variants and methods, except generic
//! methods. `d053322.in` has the names that e5f38d5 replaced. Each later file has what its release added.
//! `5c4e4beb.in` also has all types that a program can match or construct in full. The files do not change:
//! if a line fails to compile, restore the name, or remove the new variant or field.

#![allow(deprecated, reason = "the old names are the subject")]

use std::time::Duration;

use ovid::agent::{NoMessage, Peer, Registry};
use ovid::agents::kvs::Kvs;
use ovid::agents::overlay::{Blob, NoLayer};
use ovid::agents::raft::Raft;
use ovid::bench::log::{Chat, Engine};
use ovid::chaos::gossip::daemons::Daemons;
use ovid::config::{self, Configuration, Finding, Format};
use ovid::maelstrom::workload::Echo;
use ovid::member::{Application, Member, MemberEvent};
use ovid::server::{BoxSetup, ExperimentSetup, PortKind, Server, Settings};
use ovid::service::{Context, StateMachine};
use ovid::sim::linear::Register;
use ovid::sim::servers::{Maker, ServerWorld, Streams, box_addresses, boxes};
use ovid::store::Folder;
use ovid::time::Time;

/// Names the items of a module: `Item`, `Type<Arguments>[.field |Variant(field) method]` or
/// `Trait<Arguments>(method)`.
macro_rules! module {
    ($($path:ident)::+: $($item:ident $(<$($argument:ty),+>)? $([$($member:tt)*])? $(($($method:ident)*))?)*) => {
        #[allow(unused, irrefutable_let_patterns, reason = "it only has to compile")]
        const _: () = {
            use ovid::$($path)::+::{self as module, $($item as _),*};
            $(members!($item, [module::$item $(<$($argument),+>)?] $([$($member)*])? $(($($method)*))?);)*
        };
    };
}

macro_rules! members {
    ($item:ident, [$type:ty] [$(.$field:tt)* $(|$variant:ident $(($($part:tt)*))?)* $($method:ident)*]) => {
        let _ = |value: &$type| {
            $(let _ = value.$field;)*
            $(if let module::$item::$variant { $($($part: _,)*)? .. } = value {})*
            $(let _ = <$type>::$method;)*
        };
    };
    ($item:ident, [$trait:path] ($($method:ident)*)) => {{
        fn methods<T: $trait>() {
            $(let _ = T::$method;)*
        }
    }};
    ($item:ident, [$type:ty]) => {};
}

/// Matches the types of a module without a wildcard: `Struct[.field]` or `Enum<Arguments>[|Variant(field)]`.
macro_rules! exhaustive {
    ($($path:ident)::+: $($item:ident $(<$($argument:ty),+>)? [$($member:tt)*])*) => {
        #[allow(unused, reason = "it only has to compile")]
        const _: () = {
            use ovid::$($path)::+ as module;
            $(let _ = |value: &module::$item $(<$($argument),+>)?| match_all!(value, $item, $($member)*);)*
        };
    };
}

macro_rules! match_all {
    ($value:ident, $item:ident, $(.$field:tt)+) => {{
        let module::$item { $($field: _),+ } = $value;
    }};
    ($value:ident, $item:ident, $(|$variant:ident $(($($part:tt)*))?)*) => {
        match *$value { $(module::$item::$variant { $($($part: _,)*)? } => {})* }
    };
}

/// A type argument for `Participant`.
struct Silent;

impl Application for Silent {
    fn on_event(&mut self, _: Time, _: MemberEvent, _: &mut Member) {}
}

/// A type argument for the items of `service`.
#[derive(Default, PartialEq, serde::Serialize, serde::Deserialize)]
struct Still;

impl StateMachine for Still {
    type Command = ();
    type Query = ();
    type Reply = ();

    fn apply(&mut self, (): (), _: &mut Context<()>) {}

    fn query(&self, (): ()) {}
}

include!("released/d053322.in");
include!("released/e5f38d5.in");
include!("released/5c4e4beb.in");
include!("released/0.3.0.in");
include!("released/0.4.0.in");

// These functions accept the root package's `Registry` through a wrapper or a type parameter, so check their
// signatures as well as their names.
const _: fn(&str, Format, &Registry) -> Result<Configuration, Vec<Finding>> = config::read;
const _: fn(Settings, BoxSetup, Time) -> Server = Server::of_box;
const _: fn(Settings, BoxSetup, &config::AgentId, Time) -> Server = Server::of_lab_agent;

#[test]
fn the_registry_lists_current_and_former_names() {
    let registry: Registry = Registry::builtin().with::<Kvs>("mine").with_former_name("older", "mine");
    let names: Vec<&str> = registry.names().collect();
    assert!(names.is_sorted(), "{names:?}");
    for name in ["chat", "talk-demo", "kvs", "mine", "older"] {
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

#[test]
fn the_engines_of_the_log_benchmark_keep_their_names() {
    let engines = [
        Engine::Ours,
        Engine::Rows,
        Engine::Local,
        Engine::Echo,
        Engine::Messenger(Chat::default()),
        Engine::Etcd("etcd".into()),
        Engine::Nats("nats-server".into()),
        Engine::OnJetStream("nats-server".into()),
    ];
    let names = ["ovid", "rows", "local", "echo", "messenger", "etcd", "nats", "on-jetstream"];
    assert_eq!(engines.map(|engine| engine.name()), names);
}

#[test]
fn aliases_construct_and_match_values() {
    use ovid::chaos::chat::user::Phase;
    use ovid::server::{EntranceId, ListenerId};

    let entrance: EntranceId = EntranceId(7);
    assert_eq!(entrance, ListenerId(7));
    assert!(matches!(Phase::End, Phase::Go));
}
