//! Three members and a NATS server in simulation. The test service checks the log's guarantees on every
//! input.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use ovid_agent::rng::Rng;
use ovid_agent::time::Time;
use ovid_agent::{
    Agent, AnyAgent, ErasedAgent, Input, LogStatus, NoMessage, Outbox, Peer, Port, Row, Session,
};
use ovid_sim::{self as sim, Carrier, Damage, World};

use super::server::{NatsServer, PORT, Store};
use crate::jetstream::{JetStream, Server, Settings};
use crate::replicated::{Identity, LOG_ROUTE, Replicated, ReplicatedLog};

/// The history shared by all service instances.
#[derive(Default)]
pub(super) struct History {
    pub(super) records: Vec<Bytes>,
    /// For each incarnation (run) of a service, how many of its proposals have been applied.
    applied: BTreeMap<u64, u64>,
    /// If set, a row holds only this many bytes of its record, so that snapshots are smaller than the log.
    pub(super) row_bytes_max: Option<usize>,
    /// The reason for the latest refused proposal.
    pub(super) refusal: String,
}

impl History {
    fn row_of(&self, record: &Bytes) -> Bytes {
        record.slice(..self.row_bytes_max.map_or(record.len(), |max| max.min(record.len())))
    }
}

/// A test service. The command `<length>` proposes a record of that length, and `read` requests a barrier.
struct Service {
    history: Arc<Mutex<History>>,
    incarnation: u64,
    proposed: u64,
    barriers: u64,
    applied: usize,
    rows: Option<Vec<Row>>,
}

impl Agent for Service {
    type Msg = NoMessage;

    fn handle(&mut self, _: Time, input: Input<'_, NoMessage>, out: &mut Outbox<NoMessage>) {
        let history = &mut *self.history.lock().unwrap();
        match input {
            Input::Commands { mut commands } => {
                if let Ok(length) = String::from_utf8_lossy(commands.take().unwrap()).parse() {
                    self.proposed += 1;
                    out.propose(
                        [&self.incarnation.to_be_bytes()[..], &self.proposed.to_be_bytes(), &vec![7; length]]
                            .concat(),
                    );
                } else {
                    self.barriers += 1;
                    out.barrier(history.records.len() as u64);
                }
            }
            Input::NotCommitted { why, .. } => {
                self.proposed -= 1;
                history.refusal = why.to_string();
            }
            Input::Barrier { token } => {
                self.barriers -= 1;
                assert!(self.applied as u64 >= token, "a stale read");
            }
            Input::Committed { index, record } => {
                if self.applied == history.records.len() {
                    let [incarnation, number] =
                        [0, 8].map(|at| u64::from_be_bytes(*record[at..].first_chunk().unwrap()));
                    assert_eq!(
                        history.applied.insert(incarnation, number).unwrap_or(0) + 1,
                        number,
                        "records must be applied exactly once and in order"
                    );
                    history.records.push(Bytes::copy_from_slice(record));
                }
                let known = history.records[self.applied].clone();
                self.applied += 1;
                assert!(index.0 == self.applied as u64 && known == record, "members differ at {index}");
                if let Some(rows) = &mut self.rows {
                    rows.push(Row {
                        key: index.0.to_be_bytes().to_vec().into(),
                        value: Some(history.row_of(&known)),
                    });
                }
            }
            Input::Restore { rows, first, last } => {
                if first {
                    (self.applied, self.rows) = (0, Some(Vec::new()));
                }
                let expected = history.records[self.applied..][..rows.len()].iter();
                assert!(
                    rows.iter().map(|row| row.value.clone()).eq(expected.map(|it| Some(history.row_of(it))))
                );
                self.applied += rows.len();
                assert!(last.is_none_or(|last| last.0 == self.applied as u64));
            }
            Input::Outside(event) => {
                panic!("the service received one of the log's network events: {event:?}")
            }
            _ => {}
        }
    }

    fn keeps_rows(&self) -> bool {
        self.rows.is_some()
    }

    fn take_rows(&mut self) -> Vec<Row> {
        self.rows.replace(Vec::new()).unwrap()
    }

    fn counters(&self) -> Vec<(&'static str, u64)> {
        let history = self.history.lock().unwrap();
        let proposals =
            self.proposed.saturating_sub(history.applied.get(&self.incarnation).copied().unwrap_or(0));
        vec![("missing", proposals + self.barriers + (history.records.len() - self.applied) as u64)]
    }
}

pub(super) const SERVER: Peer = Peer(0);
pub(super) const MEMBERS: [Peer; 3] = [Peer(1), Peer(2), Peer(3)];

pub(super) struct Cluster {
    pub(super) world: World<AnyAgent>,
    pub(super) rng: Rng,
    pub(super) store: Arc<Mutex<Store>>,
    pub(super) history: Arc<Mutex<History>>,
    pub(super) settings: Settings,
    keeps_rows: bool,
    leaders: BTreeMap<u64, Peer>,
}

impl Cluster {
    pub(super) fn new(seed: u64, keeps_rows: bool) -> Self {
        let mut world = World::new(sim::Settings { torn: true, ..sim::Settings::new(seed, Carrier::Stream) });
        let (mut rng, store) = (Rng::new(seed), Arc::default());
        world.add(erased(NatsServer::new(&store, rng.fork())));
        let server = Server { address: (world.address(SERVER), PORT).into(), tls: false };
        let settings = Settings { compact_bytes: 8000, ..Settings::new(vec![server], "s") };
        let mut cluster = Self {
            world,
            rng,
            store,
            history: Arc::default(),
            settings,
            keeps_rows,
            leaders: BTreeMap::new(),
        };
        for peer in MEMBERS {
            let member = cluster.agent(peer);
            cluster.world.add(member);
            cluster.world.give_store(peer);
        }
        for (place, peer) in MEMBERS.into_iter().enumerate() {
            let others = [1, 2].map(|step| (MEMBERS[(place + step) % 3], Port::LOG));
            cluster.world.link(peer, others[0].0);
            cluster.world.route(peer, LOG_ROUTE, &others);
        }
        cluster
    }

    pub(super) fn agent(&mut self, peer: Peer) -> AnyAgent {
        if peer == SERVER {
            return erased(NatsServer::new(&self.store, self.rng.fork()));
        }
        let log =
            JetStream::new(self.settings.clone(), &name(peer), MEMBERS.map(name).into(), self.rng.number());
        self.member_on(log, peer)
    }

    pub(super) fn member_on(
        &mut self,
        log: impl ReplicatedLog<Msg: Send> + Send + 'static,
        peer: Peer,
    ) -> AnyAgent {
        let (history, incarnation, rows) =
            (Arc::clone(&self.history), self.rng.number(), self.keeps_rows.then(Vec::new));
        let service = Service { history, incarnation, proposed: 0, barriers: 0, applied: 0, rows };
        erased(Replicated::new(log, service, Identity { name: name(peer), life: incarnation, greets: None }))
    }

    pub(super) fn restart(&mut self, peer: Peer, damage: Option<Damage>) {
        if self.world.is_alive(peer) {
            self.world.crash(peer);
        }
        if let Some(damage) = damage {
            self.world.damage(peer, damage);
        }
        let agent = self.agent(peer);
        self.world.restart(peer, agent);
    }

    pub(super) fn run_ms(&mut self, ms: u64) {
        self.world.run_until(self.world.now() + Duration::from_millis(ms));
        assert_eq!(self.world.wrong(), None);
        for peer in MEMBERS {
            let status = self.status(peer);
            assert!(
                status.role != "leader" || *self.leaders.entry(status.term).or_insert(peer) == peer,
                "two leaders"
            );
        }
    }

    /// Sends a command and returns the reply, or an empty string if none arrives within three seconds.
    pub(super) fn ask(&mut self, peer: Peer, line: &str) -> String {
        self.world.forget_happened();
        self.world.command(peer, Session(0), line);
        self.run_ms(3000);
        self.world.take_happened().answers.pop().map_or_default(|answer| answer.line)
    }

    pub(super) fn status(&self, peer: Peer) -> LogStatus {
        self.world.agent(peer).and_then(Agent::log_status).unwrap_or_default()
    }

    pub(super) fn counter(&self, peer: Peer, name: &str) -> u64 {
        self.world.agent(peer).unwrap().counters().iter().find(|(known, _)| *known == name).unwrap().1
    }

    /// Runs until there is one leader, all members have applied every record, and no request is pending.
    pub(super) fn settle(&mut self) {
        for _ in 0..100 {
            self.run_ms(300);
            let mut roles = MEMBERS.map(|peer| self.status(peer).role);
            roles.sort();
            let is_done = |peer| self.counter(peer, "missing") == 0 && self.status(peer).trouble.is_none();
            if roles == ["follower", "follower", "leader"] && MEMBERS.into_iter().all(is_done) {
                return;
            }
        }
        panic!(
            "stuck: {:#?}",
            MEMBERS.map(|peer| (self.world.agent(peer).unwrap().about(), self.counter(peer, "missing")))
        );
    }
}

fn name(peer: Peer) -> String {
    format!("m{}", peer.0)
}

fn erased(agent: impl Agent<Msg: Send> + Send + 'static) -> AnyAgent {
    AnyAgent::new(<dyn ErasedAgent>::of(agent))
}
