//! The checkers of the `keys` scenario.

use std::cell::RefCell;
use std::rc::Rc;

use ovid_agent::Agent as _;
use ovid_agent::sorted::SortedSet;
use ovid_sim::{Checker, World};

use super::host::{Host, name_of};
use super::traffic::Traffic;
use crate::daemon::quorum::reaper::GOSSIP_GRACE;

type Check = fn(&mut Traffic, &World<Host>) -> Result<(), String>;

/// A safety property of the responses that the clients have received.
struct Property {
    name: &'static str,
    traffic: Rc<RefCell<Traffic>>,
    check: Check,
}

struct Answered(Rc<RefCell<Traffic>>);

/// Checks the property *one-log*. Holds the ids of the logs that have served clients.
#[derive(Default)]
struct OneLog(SortedSet<u64>);

const LINEARIZABLE: &str = "linearizable";

pub(super) fn all(traffic: &Rc<RefCell<Traffic>>) -> Vec<Box<dyn Checker<Host>>> {
    let property = |name, check: Check| Box::new(Property { name, traffic: Rc::clone(traffic), check });
    vec![
        property(
            "exclusion",
            |traffic, world| if is_quiet(world) { traffic.clients.check_exclusion() } else { Ok(()) },
        ),
        property("ttl", check_ttls),
        property(LINEARIZABLE, |traffic, world| {
            let is_final = traffic.is_done();
            if is_quiet(world) { traffic.clients.check_linearizable(is_final) } else { Ok(()) }
        }),
        property("wakeup", |traffic, world| traffic.check_wakeups(world.now())),
        Box::new(OneLog::default()),
        Box::new(Answered(Rc::clone(traffic))),
    ]
}

/// Whether the last simulation step delivered no input to any host. This is true right after the clients have
/// collected their responses, which is when their checks can start to fail.
fn is_quiet(world: &World<Host>) -> bool {
    world.happened().touched.is_empty()
}

/// Checks the property *ttl*. A node counts as unhealthy while any candidate's member list shows it as dead
/// or lacks it.
fn check_ttls(traffic: &mut Traffic, world: &World<Host>) -> Result<(), String> {
    for host in world.happened().touched.iter().filter_map(|peer| world.agent(*peer)) {
        let (Some(candidate), Some(directory)) = (host.candidate(), host.daemon().directory()) else {
            continue;
        };
        if host.daemon().view().0 == world.peers().count() {
            continue;
        }
        // Use only half of the grace period, to leave a margin for the host's clock drift.
        let is_new = world.now().since(candidate.started_at) < GOSSIP_GRACE / 2;
        for node in world.peers().map(name_of) {
            if !directory.member(&node).map_or(is_new, |member| member.state.is_alive()) {
                traffic.clients.mark_unhealthy(&node, world.now());
            }
        }
    }
    traffic.clients.check_ttls()
}

impl Checker<Host> for Property {
    fn name(&self) -> &'static str {
        self.name
    }

    fn check(&mut self, world: &World<Host>) -> Result<(), String> {
        (self.check)(&mut self.traffic.borrow_mut(), world)
    }

    fn undecided(&self) -> Option<String> {
        self.traffic.borrow().clients.undecided().filter(|_| self.name == LINEARIZABLE)
    }
}

impl Checker<Host> for Answered {
    fn name(&self) -> &'static str {
        "answered"
    }

    fn settled(&mut self, world: &World<Host>) -> Result<(), String> {
        self.0.borrow().check_answered(world)
    }
}

impl Checker<Host> for OneLog {
    fn name(&self) -> &'static str {
        "one-log"
    }

    fn check(&mut self, world: &World<Host>) -> Result<(), String> {
        if !world.happened().replies.is_empty() {
            let statuses = world.peers().filter_map(|peer| world.agent(peer)?.status());
            self.0.extend(statuses.filter(|status| status.is_ready).filter_map(|status| status.log));
        }
        if self.0.len() > 1 { Err(format!("the logs {:x?} have all served clients", self.0)) } else { Ok(()) }
    }

    fn settled(&mut self, world: &World<Host>) -> Result<(), String> {
        let statuses =
            || world.peers().filter_map(|peer| Some((name_of(peer), world.agent(peer)?.status()?)));
        let describe = |what: &str| {
            let about = |peer| Some(format!("\n{}: {}", name_of(peer), world.agent(peer)?.about()?));
            format!("{what}{}", world.peers().filter_map(about).collect::<String>())
        };
        let (_, leader) = statuses()
            .find(|(_, status)| status.leads && status.is_ready)
            .ok_or_else(|| describe("there is no leader"))?;
        for (name, status) in statuses() {
            // A daemon that was cut off right after bootstrapping may keep its own log, provided that this
            // log never formed a group.
            if status.has_state && status.log != leader.log {
                return Err(describe(&format!("{name} and the leader have different log ids")));
            }
            let seat = leader.seats.iter().find(|seat| seat.name == name && seat.votes);
            if seat.is_some_and(|seat| !seat.is_current || !status.is_ready) {
                return Err(describe(&format!("the voter {name} has not caught up")));
            }
        }
        Ok(())
    }
}
