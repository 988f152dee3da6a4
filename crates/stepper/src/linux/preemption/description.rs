//! Says which thread was held where, and what ran meanwhile.

use std::fmt::Write as _;

use ovid_sorted::SortedMap;

use super::Held;
use crate::Hold;
use crate::linux::Stepper;

impl Stepper {
    pub(super) fn describe_hold(&self, slot: usize, held: &Held) -> Hold {
        let mut others = Vec::new();
        let mut times_ns = self.cpu_times_of_rivals(slot);
        times_ns.retain(|id, ns| held.others_ns.get(id).unwrap_or(&0) != ns);
        for (&id, place) in &held.sightings {
            times_ns.remove(&id);
            others.push(format!("{} ran {place}", self.name_thread(id)));
        }
        let exited = held.others_ns.keys().filter(|&&id| self.tasks.values().all(|task| task.id != id));
        let unseen = times_ns.keys().chain(exited.filter(|id| !held.sightings.contains_key(id)));
        match unseen.collect::<Vec<_>>()[..] {
            [] => {}
            [&id] => others.push(format!("{} ran", self.name_thread(id))),
            ref ids => others.push(format!("{} other threads ran", ids.len())),
        }
        let duration_ns =
            self.shared.clock.now().min(held.during_ns.end).saturating_sub(held.during_ns.start);
        let mut text = format!(
            "{} was held for {}.{:02} ms at {}{}",
            self.name_thread(self.tasks[&slot].id),
            duration_ns / 1_000_000,
            duration_ns / 10_000 % 100,
            if held.visit.wakes > 0 { "an unlock or a wake-up after " } else { "" },
            held.visit.place
        );
        if !others.is_empty() {
            let _ = write!(text, ". Meanwhile {}", others[..others.len().min(OTHERS_MAX)].join(", and "));
        }
        let during_ns = held.during_ns.start..held.during_ns.start + duration_ns;
        Hold { number: held.number, during_ns, place: held.visit.place.clone(), text }
    }

    pub(super) fn cpu_times_of_rivals(&self, slot: usize) -> SortedMap<i32, u64> {
        self.shared.settle_cpu_time();
        let rivals = self.slots_of(self.tasks[&slot].process).filter(|&other| other != slot);
        rivals.map(|other| (self.tasks[&other].id, self.shared.slot(other).cpu_ns.get())).collect()
    }

    fn name_thread(&self, id: i32) -> String {
        let name = self.tasks.values().find(|task| task.id == id).and_then(|task| task.name.as_ref());
        name.map_or_else(|| format!("thread {id}"), |name| format!("thread {id} ({name})"))
    }
}

const OTHERS_MAX: usize = 4;
