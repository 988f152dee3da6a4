//! Says which thread was held where, and what ran meanwhile.

use std::fmt::Write as _;

use ovid_sorted::SortedMap;

use super::{Held, Kind};
use crate::Hold;
use crate::linux::kernel::threads::ThreadTable;

impl Held {
    pub(super) fn describe(&self, threads: ThreadTable<'_>, slot: usize) -> Hold {
        let mut others = Vec::new();
        let mut times_ns = cpu_times_of_rivals(threads, slot);
        let exited: Vec<_> = self.others_ns.keys().filter(|id| !times_ns.contains_key(id)).collect();
        times_ns.retain(|id, ns| self.others_ns.get(id).unwrap_or(&0) != ns);
        for (&id, place) in &self.sightings {
            times_ns.remove(&id);
            others.push(format!("{} ran {place}", name_thread(threads, id)));
        }
        let unseen = times_ns.keys().chain(exited.into_iter().filter(|id| !self.sightings.contains_key(id)));
        match unseen.collect::<Vec<_>>()[..] {
            [] => {}
            [&id] => others.push(format!("{} ran", name_thread(threads, id))),
            ref ids => others.push(format!("{} other threads ran", ids.len())),
        }
        let end_ns = if self.kind == Kind::Switch { u64::MAX } else { self.during_ns.end };
        let duration_ns = threads.now_ns().min(end_ns).saturating_sub(self.during_ns.start);
        let duration = match duration_ns / 10_000 {
            0 => "a moment".to_owned(),
            hundredths => format!("{}.{:02} ms", hundredths / 100, hundredths % 100),
        };
        let mut text = format!(
            "{} was held for {duration} at {}{}",
            name_thread(threads, threads[slot].id),
            if self.visit.wakes > 0 { "an unlock or a wake-up after " } else { "" },
            self.visit.place
        );
        if !others.is_empty() {
            let _ = write!(text, ". Meanwhile {}", others[..others.len().min(OTHERS_MAX)].join(", and "));
        }
        let during_ns = self.during_ns.start..self.during_ns.start + duration_ns;
        Hold {
            number: self.number,
            during_ns,
            place: self.visit.place.clone(),
            site: (self.visit.wakes == 0).then(|| self.visit.site()),
            thread_id: threads[slot].id,
            text,
        }
    }
}

pub(super) fn cpu_times_of_rivals(threads: ThreadTable<'_>, slot: usize) -> SortedMap<i32, u64> {
    threads.shared.settle_cpu_time();
    let rivals = threads.rivals_of(slot);
    rivals.map(|other| (threads[other].id, threads.shared.slot(other).cpu_ns.get())).collect()
}

fn name_thread(threads: ThreadTable<'_>, id: i32) -> String {
    let name = threads.tasks.values().find(|task| task.id == id).and_then(|task| task.name.as_ref());
    name.map_or_else(|| format!("thread {id}"), |name| format!("thread {id} ({name})"))
}

pub(super) const OTHERS_MAX: usize = 4;
