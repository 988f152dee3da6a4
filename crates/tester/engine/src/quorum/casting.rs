//! Chooses the driver and the majority of each round, so that it knows as little as possible of the last one.

use ovid_agent::rng::Rng;

use super::chance;

/// Who drives a round.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Driver {
    #[default]
    Other,
    /// The majority changes while the driver is at work.
    Same,
    /// Another member of the last majority.
    Partner,
    /// The last driver but one.
    Rival,
}

/// How a round has ended.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Ending {
    Answered,
    Interrupted,
}

#[derive(Clone)]
pub(super) struct Casting {
    /// Those that have not taken part for the longest time come first.
    servers: Vec<u32>,
    /// The last majority, and its members that may know what the round's last step has sent.
    members: Vec<u32>,
    informed: Vec<u32>,
    /// The last driver, and the one before it.
    driver: Option<u32>,
    rival: Option<u32>,
}

impl Casting {
    pub(super) fn new(servers: Vec<u32>) -> Self {
        Self { servers, members: Vec::new(), informed: Vec::new(), driver: None, rival: None }
    }

    /// A bare majority, the driver first.
    pub(super) fn next_majority(&mut self, last: Ending, wanted: Driver, rng: &mut Rng) -> Vec<u32> {
        let named = match wanted {
            Driver::Other => None,
            Driver::Same => self.driver,
            Driver::Partner => self.members.iter().copied().find(|&it| Some(it) != self.driver),
            Driver::Rival => self.rival,
        };
        let driver = named.unwrap_or_else(|| self.next_driver(last, rng));
        let mut members: Vec<_> = self.servers.iter().copied().filter(|&it| it != driver).collect();
        // Each preference overrules those before it.
        if chance(50, rng) {
            rng.shuffle(&mut members);
        }
        if chance(75, rng) {
            members.sort_by_key(|it| self.members.contains(it));
        }
        if last == Ending::Interrupted && wanted != Driver::Same && chance(80, rng) {
            members.sort_by_key(|it| self.informed.contains(it));
        }
        if wanted == Driver::Same && self.servers.len() > 4 && chance(85, rng) {
            members.sort_by_key(|&it| Some(it) == self.rival);
        }
        if chance(90, rng) {
            members.sort_by_key(|&it| Some(it) == self.driver);
        }
        members.truncate(self.servers.len() / 2);
        members.insert(0, driver);
        self.assign(members)
    }

    /// Makes these servers the next majority, and returns them.
    pub(super) fn assign(&mut self, members: Vec<u32>) -> Vec<u32> {
        let driver = members[0];
        self.servers.sort_by_key(|it| members.contains(it));
        if self.driver != Some(driver) {
            self.rival = self.driver.replace(driver).or(self.rival.filter(|&it| it != driver));
        }
        (self.members, self.informed) = (members.clone(), members.clone());
        members
    }

    /// All servers have caught up. Only the last driver still differs, because it may believe that it leads.
    pub(super) fn forget(&mut self) {
        self.members.clear();
        self.informed.clear();
        self.rival = self.driver.take();
    }

    /// The server that has led the round, or has answered a client, counts as its driver.
    pub(super) fn note_leader(&mut self, server: u32) {
        self.driver = Some(server);
        self.rival = self.rival.filter(|&it| it != server);
    }

    pub(super) fn note_informed(&mut self, servers: Vec<u32>) {
        self.informed = servers;
    }

    /// Many mistakes need a server that leads twice. After an answer, only a witness of it may be able to
    /// lead.
    fn next_driver(&self, last: Ending, rng: &mut Rng) -> u32 {
        if let Some(rival) = self.rival.filter(|_| self.driver.is_some() && chance(50, rng)) {
            return rival;
        }
        let mut others: Vec<_> = self.servers.iter().copied().filter(|&it| Some(it) != self.driver).collect();
        rng.shuffle(&mut others);
        match last {
            _ if chance(10, rng) => {}
            Ending::Answered => others.sort_by_key(|it| !self.members.contains(it)),
            Ending::Interrupted => others.sort_by_key(|it| self.informed.contains(it)),
        }
        others[0]
    }
}
