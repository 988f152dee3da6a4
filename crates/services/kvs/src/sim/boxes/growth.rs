//! The operator in the `boxes-growing` scenario. The operator adds shards, adds and drains boxes (server
//! processes) and changes the number of replicas, without waiting for earlier changes to finish. Each box
//! receives a new configuration at a different time.

use std::cell::RefCell;
use std::rc::Rc;

use ovid_agent::rng::{Probability, Rng};
use ovid_agent::sorted::SortedSet;
use ovid_server::config::Configuration;
use ovid_server::server::PortKind;
use ovid_testbed::sim::layout::{Layout, pending_moves};
use ovid_testbed::sim::servers::{ServerWorld, Visitor};
use serde_json::{Map, Value, json};

use super::{add_clients, address, read, registry, store_attrs};

/// The number of boxes that the store can grow to.
pub(super) const BOXES: u16 = 6;
const SHARDS_MAX: u32 = 4;

pub(super) struct Growth {
    layout: Layout,
    attrs: Value,
    clients: u16,
    /// The current configuration, which a box reads when it starts.
    pub(super) file: Rc<RefCell<Configuration>>,
    /// The boxes that still run an older configuration.
    outdated: SortedSet<u16>,
    /// The connections of the reloads that may be unanswered.
    reloads: Vec<Visitor>,
    rng: Rng,
}

impl Growth {
    pub(super) fn new(clients: u16, mut rng: Rng) -> Self {
        let boxes: Vec<_> = (0..[1, 3][rng.index(2)]).map(address).collect();
        let layout = Layout { replicas: boxes.len(), boxes, drain: Vec::new(), shards: 1 };
        let attrs = store_attrs(clients, &mut rng);
        let growth = Self {
            layout,
            attrs,
            clients,
            file: Rc::default(),
            outdated: SortedSet::new(),
            reloads: Vec::new(),
            rng,
        };
        growth.write_file();
        growth
    }

    pub(super) fn step(&mut self, world: &mut ServerWorld) {
        let mut rng = self.rng.fork();
        if rng.chance(Probability::percent(3)) {
            let layout = &mut self.layout;
            match rng.below(3) {
                0 => layout.shards = (layout.shards + 1).min(SHARDS_MAX),
                1 => {
                    layout.boxes =
                        (0..BOXES).map(address).take(layout.boxes.len() + 1 + rng.index(3)).collect();
                }
                _ => {}
            }
            layout.shuffle(1, &mut rng);
            self.write_file();
            self.outdated = (0..BOXES + self.clients).collect();
        }
        self.reload(world, || rng.chance(Probability::percent(30)));
    }

    /// Whether a reload is still on its way to a box.
    pub(super) fn is_reloading(&mut self, world: &mut ServerWorld) -> bool {
        self.reloads.retain(|&session| !world.is_closed(session) && world.take(session).is_empty());
        !self.reloads.is_empty()
    }

    /// Starts any boxes that are down, and reloads all boxes with the final configuration.
    pub(super) fn finish(&mut self, world: &mut ServerWorld) {
        for id in 0..BOXES + self.clients {
            if !world.runs(id) {
                world.start(id);
            }
            self.outdated.insert(id);
        }
        self.reload(world, || true);
    }

    /// Describes one unfinished migration, if there is any.
    pub(super) fn pending(&self, world: &mut ServerWorld) -> Option<String> {
        let status = |id| serde_json::from_slice(&world.ask_inside(id, "status").concat()).expect("a status");
        let statuses: Vec<_> = (0..BOXES).map(status).collect();
        pending_moves(&self.file.borrow(), &statuses).pop()
    }

    fn reload(&mut self, world: &mut ServerWorld, mut is_due: impl FnMut() -> bool) {
        for id in self.outdated.clone() {
            if is_due() && world.runs(id) && !world.is_paused(id) {
                let session = world.connect(id, PortKind::Masters);
                world.send(session, format!("reload {}\n", self.file.borrow().to_line()).as_bytes());
                self.outdated.remove(&id);
                self.reloads.push(session);
            }
        }
    }

    fn write_file(&self) {
        let mut entries = Map::new();
        entries.insert("store".to_owned(), self.layout.entry(&self.attrs));
        for id in 0..BOXES {
            entries.insert(format!("box-{id}"), json!({"type": "box", "box": address(id)}));
        }
        add_clients(&mut entries, BOXES..BOXES + self.clients, &json!({"kvs": {"store": 1}}));
        self.file.replace(read(entries, &registry()));
    }
}
