//! A convenience wrapper around the simulated server world, with times in milliseconds and replies as text.

use std::cell::{Cell, RefCell};
use std::ops::{Deref, DerefMut};
use std::rc::Rc;
use std::time::Duration;

use ovid::rng::Rng;
use ovid::server::{PortKind, Server};
use ovid::sim::servers::{LabSettings, ServerWorld, Streams, lab, lab_addresses, overlay_lab};

/// The timeout for a reply.
const REPLY_TIMEOUT_MS: u64 = 1000;

/// The servers of a lab and the network between them.
pub(crate) struct World {
    servers: ServerWorld,
    rng: Rng,
    tune: Rc<Cell<fn(&mut LabSettings)>>,
    /// The server that [`World::host`] starts next.
    next: Rc<RefCell<Option<Server>>>,
}

impl Deref for World {
    type Target = ServerWorld;

    fn deref(&self) -> &ServerWorld {
        &self.servers
    }
}

impl DerefMut for World {
    fn deref_mut(&mut self) -> &mut ServerWorld {
        &mut self.servers
    }
}

impl World {
    pub(crate) fn new(n: u16, seed: u64) -> Self {
        Self::over(Streams::default(), n, seed)
    }

    /// Like [`World::new`], with custom stream settings.
    pub(crate) fn over(streams: Streams, n: u16, seed: u64) -> Self {
        let tune: Rc<Cell<fn(&mut LabSettings)>> = Rc::new(Cell::new(|_| {}));
        let tuned = Rc::clone(&tune);
        let maker = lab(n, move |settings| tuned.get()(settings));
        let mut rng = Rng::new(seed);
        let servers = ServerWorld::new(lab_addresses(n), streams, rng.number(), maker);
        Self { servers, rng, tune, next: Rc::default() }
    }

    /// A running overlay with short periods, in which all servers report each other as alive.
    pub(crate) fn of_overlay(n: u16, seed: u64) -> Self {
        let mut rng = Rng::new(seed);
        let maker = overlay_lab(n, |_, setup| {
            setup.options.shuffle_period = Duration::from_secs(1);
            setup.options.keep_alive = Duration::from_millis(200);
            setup.options.probe_period = Duration::from_secs(1);
            setup.options.timeout = Duration::from_secs(1);
        });
        let servers = ServerWorld::new(lab_addresses(n), Streams::default(), rng.number(), maker);
        let mut world = Self { servers, rng, tune: Rc::new(Cell::new(|_| {})), next: Rc::default() };
        for id in 0..n {
            world.start(id);
            world.run_ms(20);
        }
        world.await_all_see(&(0..n).collect::<Vec<_>>());
        world
    }

    /// A running grid in which all servers are connected.
    pub(crate) fn linked(n: u16, seed: u64) -> Self {
        let mut world = Self::new(n, seed);
        for id in 0..n {
            world.start(id);
        }
        world.run_ms(200);
        world.assert_all_see(&(0..n).collect::<Vec<_>>());
        world
    }

    /// Changes the settings of servers that are started from now on.
    pub(crate) fn tune(&mut self, tune: fn(&mut LabSettings)) {
        self.tune.set(tune);
    }

    /// A world of `n` machines, on which [`World::host`] starts servers.
    pub(crate) fn of_machines(n: u16, seed: u64) -> Self {
        let next: Rc<RefCell<Option<Server>>> = Rc::default();
        let taken = Rc::clone(&next);
        let maker = move |_, _, _| taken.borrow_mut().take().expect("`host` has made it");
        let mut rng = Rng::new(seed);
        let servers = ServerWorld::new(lab_addresses(n), Streams::default(), rng.number(), Box::new(maker));
        Self { servers, rng, tune: Rc::new(Cell::new(|_| {})), next }
    }

    /// Starts `server` on machine `id` of a world created by [`World::of_machines`].
    pub(crate) fn host(&mut self, id: u16, server: Server) {
        *self.next.borrow_mut() = Some(server);
        self.start(id);
    }

    pub(crate) fn run_ms(&mut self, ms: u64) {
        self.run_for(Duration::from_millis(ms));
    }

    /// Sends a command, and returns its answer.
    pub(crate) fn ask(&mut self, id: u16, command: &str) -> String {
        let master = self.connect(id, PortKind::Masters);
        self.send(master, format!("{command}\n").as_bytes());
        let mut answer = Vec::new();
        for _ in 0..REPLY_TIMEOUT_MS {
            self.run_ms(1);
            answer.extend(self.take(master));
            if answer.ends_with(b"\n") {
                break;
            }
        }
        assert!(answer.ends_with(b"\n"), "server {id} does not answer {command:?}");
        let answer = String::from_utf8(answer).expect("UTF-8");
        self.hang_up(master);
        answer.trim_end_matches('\n').to_owned()
    }

    pub(crate) fn log(&mut self, id: u16) -> Vec<String> {
        let answer = self.ask(id, "get");
        let joined = answer.strip_prefix("messages ").expect("an answer to get");
        if joined.is_empty() { Vec::new() } else { joined.split(',').map(str::to_owned).collect() }
    }

    pub(crate) fn assert_all_see(&mut self, ids: &[u16]) {
        let ids: Vec<String> = ids.iter().map(u16::to_string).collect();
        let expected = format!("alive {}", ids.join(","));
        for id in self.running() {
            assert_eq!(self.ask(id, "alive"), expected, "server {id}");
        }
    }

    /// Waits until every running server reports exactly `ids` as alive.
    pub(crate) fn await_all_see(&mut self, ids: &[u16]) {
        let ids: Vec<String> = ids.iter().map(u16::to_string).collect();
        let expected = format!("alive {}", ids.join(","));
        self.wait_until(&format!("everybody says {expected}"), |world| {
            let running = world.running();
            running.into_iter().all(|id| world.ask_now(id, "alive") == expected)
        });
    }

    /// Runs until a condition holds, for at most a simulated minute.
    pub(crate) fn wait_until(&mut self, what: &str, mut holds: impl FnMut(&mut Self) -> bool) {
        for _ in 0..600 {
            if holds(self) {
                return;
            }
            self.run_ms(100);
        }
        for id in self.running() {
            println!("{id}: {}", self.ask_now(id, "status"));
        }
        panic!("not within a minute: {what}");
    }

    /// Passes a command directly to the server, without advancing simulated time, and returns the reply.
    pub(crate) fn ask_now(&mut self, id: u16, command: &str) -> String {
        let answer = self.ask_inside(id, command).concat();
        String::from_utf8(answer).expect("UTF-8").trim_end_matches('\n').to_owned()
    }

    /// A random number below `limit`.
    pub(crate) fn random(&mut self, limit: usize) -> usize {
        self.rng.index(limit)
    }
}
