//! Starts and ends the faults that the nemesis (the fault injector) has chosen.

use ovid_agent::time::Time;
use ovid_trace::What;

use super::{Output, Run};
use crate::message::Party;
use crate::nemesis::Step;
use crate::network::Cut;

impl Run {
    pub(super) fn change(&mut self, now: Time, step: Step) {
        match step {
            Step::Cut(cuts) => cuts.into_iter().for_each(|cut| self.cut(now, cut)),
            Step::Heal => self.heal(now),
            Step::Kill(nodes) => nodes.into_iter().for_each(|node| self.kill_node(now, node)),
            Step::Restart => self.restart_nodes(now),
            Step::Pause(nodes) => nodes.into_iter().for_each(|node| self.pause(now, node)),
            Step::Resume => self.resume(now),
            Step::Join => {
                self.newest += 1;
                self.start_node(now, self.newest);
                self.announce_membership(now);
            }
            Step::Leave(node) => {
                self.remove_node(now, node);
                self.move_clients(node);
                self.announce_membership(now);
            }
        }
    }

    fn cut(&mut self, now: Time, cut: Cut) {
        let id = self.next_message();
        let names = |nodes: &std::collections::BTreeSet<u32>| {
            nodes.iter().map(|&node| Party::Node(node).to_string()).collect::<Vec<_>>()
        };
        let (from, to) = (names(&cut.from), names(&cut.to));
        self.event(now, Party::Node(0), What::Partition { id, from, to });
        self.network.cut(id, cut);
        self.partitions.push(id);
    }

    fn heal(&mut self, now: Time) {
        for id in std::mem::take(&mut self.partitions) {
            self.network.heal(id);
            self.event(now, Party::Node(0), What::Heal { id });
        }
    }

    fn pause(&mut self, now: Time, node: u32) {
        if self.nodes.is_ready(node) && self.paused.insert(node) {
            self.outputs.push(Output::Pause(node));
            self.event(now, Party::Node(node), What::Pause);
        }
    }

    fn resume(&mut self, now: Time) {
        for node in std::mem::take(&mut self.paused) {
            self.outputs.push(Output::Resume(node));
            self.event(now, Party::Node(node), What::Resume);
        }
    }

    pub(super) fn end_faults(&mut self, now: Time) {
        self.heal(now);
        self.resume(now);
        self.restart_nodes(now);
        self.network.calm();
    }
}
