//! Drives the lookups in progress, including searches for values.
//!
//! A search reports values as they arrive, and continues until the application stops it or no node is left to
//! query. A malicious node therefore cannot end a search by returning its own values. A search's first lookup
//! is followed by a second one, with more paths and different starting nodes.

use std::collections::VecDeque;

use ovid_agent::sorted::SortedMap;
use ovid_agent::time::Time;

use super::id::{Id, Node, ShortId};
use super::keys::PublicKey;
use super::lookup::Lookup;
use super::packet::Rpc;
use super::record::Record;
use super::requests::Purpose;
use super::store::KEY_RECORDS_MAX;
use super::{Dht, DhtError, DhtEvent, DhtSettings, Found, Search};

#[derive(Debug)]
pub(super) struct Running {
    lookup: Lookup,
    goal: LookupGoal,
    /// The number of pending follow-up requests, which fetch the values that did not fit into a response.
    open: usize,
}

/// The purpose of a lookup.
#[derive(Debug)]
pub(super) enum LookupGoal {
    Join,
    /// Finds the nodes that should store a record. If the result is implausible (see `Spreads`), a second
    /// lookup follows, with the earlier result in `first`.
    Publish {
        key: Id,
        slot: u8,
        first: Option<Vec<Node>>,
    },
    Values(Values),
}

/// A search for values.
#[derive(Debug)]
pub(super) struct Values {
    search: Search,
    /// Whether the group directory started the search, rather than the application.
    is_inner: bool,
    is_second: bool,
    /// The newest publication time seen for each value.
    newest: SortedMap<ValueId, u64>,
    /// A few of the newest records, kept for read repair.
    repair_records: SortedMap<ValueId, Record>,
    /// For each node, the versions (publication times) of the `repair_records` that it returned.
    versions_by_node: SortedMap<ShortId, SortedMap<ValueId, u64>>,
}

/// Identifies a value under a key by its publisher and slot.
type ValueId = (PublicKey, u8);

/// The maximum number of concurrent lookups. Further searches are queued.
const RUNNING_MAX: usize = 64;
const WAITING_MAX: usize = 1_024;
/// The number of paths in a second lookup.
const SECOND_PATHS: usize = 8;
/// The maximum number of values that a search reports.
const VALUES_MAX: usize = 4_096;
/// The length of an id prefix that is long enough for two ids with that prefix to have the same closest
/// nodes.
const NEIGHBOUR_BITS: u32 = 120;
/// The maximum number of records that one search repairs.
const REPAIRED_MAX: usize = 3;

impl Dht {
    /// Starts a search for the values of a key. The caller should `stop` it as soon as it has found enough
    /// values.
    pub(crate) fn find(&mut self, now: Time, key: Id) -> Result<Search, DhtError> {
        let search = self.new_search(WAITING_MAX)?;
        self.search(now, key, search, false);
        Ok(search)
    }

    /// Allocates a search id, or fails if `waiting_max` searches are already queued.
    pub(super) fn new_search(&mut self, waiting_max: usize) -> Result<Search, DhtError> {
        if self.waiting.len() >= waiting_max {
            return Err(DhtError::Busy);
        }
        self.last_search += 1;
        Ok(Search(self.last_search))
    }

    /// Queues a search and makes the next timeout due immediately. Starting the search from that timeout
    /// avoids recursion when one search completes at once and triggers another.
    pub(super) fn search(&mut self, now: Time, key: Id, search: Search, is_inner: bool) {
        let mut values = Values::new(search, is_inner);
        let records: Vec<Record> = self.store.records(now, key).cloned().collect();
        self.found(now, key, None, &mut values, records);
        let lookup = self.lookup(key, &[]);
        self.waiting.push_back(Running { lookup, goal: LookupGoal::Values(values), open: 0 });
    }

    /// Cancels a search. It reports no further events.
    pub(crate) fn stop(&mut self, now: Time, search: Search) {
        let is_this_search = |running: &Running| matches!(&running.goal, LookupGoal::Values(values) if values.search == search);
        self.waiting.retain(|running| !is_this_search(running));
        let number =
            self.running.iter().find(|(_, running)| is_this_search(running)).map(|(number, _)| *number);
        if let Some(Running { lookup, goal: LookupGoal::Values(values), .. }) =
            number.and_then(|number| self.running.remove(&number))
        {
            self.repair(now, &lookup, &values);
        }
        self.groups.stop(search);
        self.events.retain(|event| event.search() != Some(search));
    }

    /// Starts a lookup for `target`. `known` holds the closest nodes from an earlier lookup.
    pub(super) fn start_lookup(&mut self, now: Time, target: Id, goal: LookupGoal, known: &[Node]) {
        let lookup = self.lookup(target, known);
        self.start(now, Running { lookup, goal, open: 0 });
    }

    /// Creates a lookup. The `known` nodes are added only to the first path, so that they cannot mislead the
    /// other paths if they are malicious.
    fn lookup(&self, target: Id, known: &[Node]) -> Lookup {
        let DhtSettings { paths, copies, .. } = self.settings;
        let mut lookup = Lookup::new(target, paths, copies, &self.table.candidates(target, paths * copies));
        for node in known {
            lookup.add(0, *node);
        }
        lookup
    }

    /// Creates a lookup with more paths, starting from nodes that have not been queried yet.
    fn second_lookup(&self, target: Id, has_queried: impl Fn(Node) -> bool) -> Lookup {
        let seeds = self.table.candidates(target, usize::MAX).into_iter();
        let seeds: Vec<Node> =
            seeds.filter(|node| !has_queried(*node)).take(SECOND_PATHS * self.settings.copies).collect();
        Lookup::new(target, SECOND_PATHS, self.settings.copies, &seeds)
    }

    /// Looks up this node's neighbours over many paths, in case malicious nodes hid them during the join.
    pub(super) fn refresh_neighbours(&mut self, now: Time) {
        // Do not look up this node's exact id, because peers take such a lookup as a sign that the node has
        // restarted.
        let target = self.key.id().random_with_prefix(NEIGHBOUR_BITS, &mut self.rng);
        let lookup = self.second_lookup(target, |_| false);
        self.start(now, Running { lookup, goal: LookupGoal::Join, open: 0 });
    }

    fn start(&mut self, now: Time, running: Running) {
        self.last_search += 1;
        self.advance(now, self.last_search, running);
    }

    /// Whether a queued search can start now.
    pub(super) fn is_search_due(&self) -> bool {
        !self.waiting.is_empty() && self.has_room_for_lookups()
    }

    pub(super) fn start_waiting(&mut self, now: Time) {
        for _ in 0..self.waiting.len() {
            if self.has_room_for_lookups()
                && let Some(running) = self.waiting.pop_front()
            {
                self.start(now, running);
            }
        }
    }

    pub(super) fn has_room_for_lookups(&self) -> bool {
        self.running.len() < RUNNING_MAX
    }

    /// Queries the next nodes, or completes the lookup.
    fn advance(&mut self, now: Time, number: u64, mut running: Running) {
        let target = running.lookup.target;
        for (path, node) in running.lookup.next() {
            let rpc = match running.goal {
                LookupGoal::Values(_) => Rpc::FindValue { key: target, skip: 0 },
                LookupGoal::Join | LookupGoal::Publish { .. } => Rpc::FindNode { target },
            };
            self.send_request(now, node, rpc, Purpose::Lookup { lookup: number, path });
        }
        if running.open > 0 || !running.lookup.is_done() {
            self.running.insert(number, running);
            return;
        }
        let is_plausible = self.spreads.is_plausible(&running.lookup, self.settings.copies);
        match running.goal {
            LookupGoal::Join => self.joined(now),
            LookupGoal::Publish { key, slot, first } => {
                let is_second = first.is_some();
                let mut closest = first.unwrap_or_default();
                closest.extend(running.lookup.closest(self.settings.copies));
                closest.sort_unstable_by_key(|node| node.short_id.to_id().distance(key));
                closest.dedup_by_key(|node| node.short_id);
                closest.truncate(self.settings.copies);
                if is_plausible || is_second {
                    return self.publish_to(now, (key, slot), closest);
                }
                let lookup = self.second_lookup(key, |node| running.lookup.has_queried(node));
                let goal = LookupGoal::Publish { key, slot, first: Some(closest) };
                self.start(now, Running { lookup, goal, open: 0 });
            }
            LookupGoal::Values(values) => self.search_ended(now, &running.lookup, values),
        }
    }

    fn search_ended(&mut self, now: Time, lookup: &Lookup, mut values: Values) {
        let is_enough = values.is_second || values.is_inner && !values.newest.is_empty();
        if !is_enough && !self.table.is_empty() {
            values.is_second = true;
            let lookup = self.second_lookup(lookup.target, |node| lookup.has_queried(node));
            return self.start(now, Running { lookup, goal: LookupGoal::Values(values), open: 0 });
        }
        self.repair(now, lookup, &values);
        if values.is_inner {
            self.listed(now, values.search);
        } else {
            self.events.push_back(DhtEvent::Done { search: values.search });
        }
    }

    pub(super) fn lookup_answered(
        &mut self,
        now: Time,
        (number, path): (u64, usize),
        node: Node,
        (held, records): (usize, Vec<Record>),
        named: &[Node],
    ) {
        let Some(mut running) = self.running.remove(&number) else { return };
        if let LookupGoal::Values(values) = &mut running.goal {
            running.open += usize::from(self.request_more(
                now,
                number,
                (running.lookup.target, node),
                records.len(),
                held,
            ));
            self.found(now, running.lookup.target, Some(node.short_id), values, records);
        }
        running.lookup.answered(path, node, named);
        self.advance(now, number, running);
    }

    /// Handles the next page of values from a node whose values do not fit into one response.
    pub(super) fn page_answered(
        &mut self,
        now: Time,
        (number, skipped): (u64, usize),
        node: Node,
        (held, records): (usize, Vec<Record>),
    ) {
        let Some(mut running) = self.running.remove(&number) else { return };
        running.open = running.open.saturating_sub(1);
        if let LookupGoal::Values(values) = &mut running.goal {
            let (target, so_far) = (running.lookup.target, skipped + records.len());
            if !records.is_empty() {
                running.open += usize::from(self.request_more(now, number, (target, node), so_far, held));
            }
            self.found(now, target, Some(node.short_id), values, records);
        }
        self.advance(now, number, running);
    }

    fn request_more(
        &mut self,
        now: Time,
        lookup: u64,
        (key, node): (Id, Node),
        skip: usize,
        held: usize,
    ) -> bool {
        let has_more = skip < held.min(KEY_RECORDS_MAX);
        if has_more {
            // If the previous response had no records, the first record was too large for it. This request
            // allows a larger response.
            self.send_request(now, node, Rpc::FindValue { key, skip }, Purpose::More { lookup, skip });
        }
        has_more
    }

    pub(super) fn page_failed(&mut self, now: Time, number: u64) {
        self.change(now, number, |running| running.open = running.open.saturating_sub(1));
    }

    pub(super) fn lookup_slow(&mut self, now: Time, (number, path): (u64, usize), node: Node) {
        self.change(now, number, |running| running.lookup.slow(path, node));
    }

    pub(super) fn lookup_query_failed(&mut self, now: Time, (number, path): (u64, usize), node: Node) {
        self.change(now, number, |running| running.lookup.silent(path, node));
    }

    fn change(&mut self, now: Time, number: u64, change: impl FnOnce(&mut Running)) {
        if let Some(mut running) = self.running.remove(&number) {
            change(&mut running);
            self.advance(now, number, running);
        }
    }

    /// Reports the new values among `records`, which come from the node `by` or from the local store.
    fn found(&mut self, now: Time, key: Id, by: Option<ShortId>, search: &mut Values, records: Vec<Record>) {
        let unix_ms = self.clock.unix_ms(now);
        if let Some(by) = by {
            search.versions_by_node.entry(by).or_default();
        }
        let mut values = Vec::new();
        for record in records {
            let value_id = (record.publisher, record.slot);
            let newest = search.newest.get(&value_id).copied();
            if newest.is_some_and(|newest| newest > record.published_ms) {
                search.remember_version(by, value_id, record.published_ms);
                continue;
            }
            let is_known = newest == Some(record.published_ms);
            if !is_known {
                if search.newest.len() >= VALUES_MAX || record.remaining(key, unix_ms, self.checker).is_none()
                {
                    continue;
                }
                search.newest.insert(value_id, record.published_ms);
                if search.repair_records.len() < REPAIRED_MAX || search.repair_records.contains_key(&value_id)
                {
                    search.repair_records.insert(value_id, record.clone());
                }
                // Report a withdrawal only if the value was reported before.
                if !record.value.is_empty() || newest.is_some() {
                    let Record { publisher, slot, published_ms, value, .. } = record;
                    values.push(Found { publisher, slot, value, published_ms });
                }
            }
            search.remember_version(by, value_id, record.published_ms);
        }
        if values.is_empty() {
            return;
        }
        if search.is_inner {
            self.groups.found(search.search, values);
        } else {
            self.events.push_back(DhtEvent::Found { search: search.search, values });
        }
    }

    /// Read repair: sends records to nodes that returned older versions, and to the closest node that
    /// returned none (Kademlia, section 2.3).
    fn repair(&mut self, now: Time, lookup: &Lookup, values: &Values) {
        let is_without =
            |node: &Node| values.versions_by_node.get(&node.short_id).is_some_and(SortedMap::is_empty);
        let closest: Vec<Node> = lookup.closest(self.settings.copies).collect();
        let lacking = closest.iter().find(|node| is_without(node)).copied();
        for node in closest {
            let is_needed = |(value_id, record): &(&ValueId, &Record)| {
                let shown = values.versions_by_node.get(&node.short_id).and_then(|shown| shown.get(value_id));
                shown.map_or(lacking == Some(node), |shown| *shown < record.published_ms)
            };
            let records = values
                .repair_records
                .iter()
                .filter(is_needed)
                .map(|(_, record)| (lookup.target, record.clone()));
            let records: Vec<(Id, Record)> = records.collect();
            if !records.is_empty() {
                self.send_copies(now, node, records, &Purpose::Repair);
            }
        }
    }
}

impl Values {
    fn new(search: Search, is_inner: bool) -> Self {
        Self {
            search,
            is_inner,
            is_second: false,
            newest: SortedMap::new(),
            repair_records: SortedMap::new(),
            versions_by_node: SortedMap::new(),
        }
    }

    fn remember_version(&mut self, by: Option<ShortId>, value_id: ValueId, published_ms: u64) {
        let shown = by.and_then(|by| self.versions_by_node.get_mut(&by));
        if let Some(shown) =
            shown.filter(|shown| shown.len() < REPAIRED_MAX || self.repair_records.contains_key(&value_id))
        {
            shown.insert(value_id, published_ms);
        }
    }
}

/// The spreads of recent lookups. A lookup's *spread* is the distance from its target to the k-th closest
/// node that it found.
///
/// Node density is about the same throughout the id space. A spread several times larger than usual therefore
/// suggests that closer nodes exist and that the queried nodes have hidden them.
#[derive(Debug, Default)]
pub(super) struct Spreads(VecDeque<u64>);

const SPREADS_MAX: usize = 9;
/// A spread is plausible if it is at most `SPREAD_FACTOR / SPREAD_DIVISOR` times the median. For comparison,
/// if a fifth of the nodes are malicious, a lookup that finds only those nodes has five times the usual
/// spread.
const SPREAD_FACTOR: u64 = 5;
const SPREAD_DIVISOR: u64 = 2;

impl Spreads {
    fn is_plausible(&mut self, lookup: &Lookup, count: usize) -> bool {
        let Some(last) = lookup.closest(count).nth(count - 1) else { return true };
        let spread = last.short_id.to_id().distance(lookup.target).leading();
        if self.0.len() >= SPREADS_MAX {
            self.0.pop_front();
        }
        self.0.push_back(spread);
        let mut sorted: Vec<u64> = self.0.iter().copied().collect();
        sorted.sort_unstable();
        spread / SPREAD_FACTOR <= sorted[(sorted.len() - 1) / 2] / SPREAD_DIVISOR
    }
}

impl DhtEvent {
    fn search(&self) -> Option<Search> {
        match self {
            Self::Found { search, .. } | Self::Groups { search, .. } | Self::Done { search } => Some(*search),
            _ => None,
        }
    }
}
