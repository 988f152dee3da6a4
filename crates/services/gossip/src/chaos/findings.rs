//! Checks the records of a chaos run and collects its statistics and violations.
//!
//! A *life* of a daemon lasts from one start of its process until the process exits. A member is *missing*
//! from a daemon's view while that daemon does not list it as alive.

use std::time::Duration;

use ovid_testbed::chaos::members::journal::Record;
use ovid_testbed::chaos::members::{name_of, spread};

use super::timeline::{Contact, Timeline};

/// An event that a client program published and that the local daemon acknowledged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Published {
    pub event: u64,
    pub by: usize,
    /// The life of the publisher's daemon in which the event was accepted.
    pub life: u32,
    pub sent: Duration,
    pub acknowledged: Duration,
}

/// An interval in which daemon `by` did not list a live, reachable `member` as alive.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Missing {
    pub by: usize,
    pub member: usize,
    pub from: Duration,
    pub lasts: Duration,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Findings {
    /// The longest interval in which a live, reachable member was missing.
    pub missing: Missing,
    /// False positives: how often a daemon wrongly declared a member dead after that member had been
    /// reachable for at least `RECOVERY_GRACE`.
    pub false_deaths: u64,
    /// The number of detected failures. `notice` holds the median, 99th percentile and maximum detection
    /// time.
    pub noticed: u64,
    pub notice: [Duration; 3],
    pub events: u64,
    /// The number of required event deliveries. `delivery` holds their median, 99th percentile and maximum
    /// latency.
    pub deliveries: u64,
    pub delivery: [Duration; 3],
    pub violations: Vec<String>,
}

/// The longest time for which a live, reachable member may be missing from a daemon's view. It is enough for
/// two members that have declared each other dead to reconnect (at most 15 s, the maximum backoff in
/// `daemon::cluster::contacts`) and for their refutations to spread (a few seconds).
pub(crate) const MISSING_MAX: Duration = Duration::from_secs(20);
/// How long a daemon may take to detect a failure. The limit allows for the slowest case: an isolated daemon
/// waits 30 s and then suspects the other members once more before it declares them dead.
pub(crate) const NOTICE_MAX: Duration = Duration::from_secs(45);
/// An event must be delivered to every member that stays reachable from the publisher for this long. This is
/// enough even for a member that missed the gossip: probes run every second, and their state digests reveal
/// the missed event.
pub(crate) const DUE_AFTER: Duration = Duration::from_secs(5);
/// A daemon treats the events that it receives in its first 10 s as history, and runs no handlers for them.
/// This constant adds a second of margin.
const HISTORY_WINDOW: Duration = Duration::from_secs(11);
/// For this long after a member becomes reachable again, it may still be declared dead because of the
/// preceding outage.
const RECOVERY_GRACE: Duration = Duration::from_secs(10);

impl Findings {
    /// Checks the records of a run with `members` members.
    pub(crate) fn new(members: usize, records: &[Record], published: &[Published], end: Duration) -> Self {
        let timeline = Timeline::new(members, records, end);
        let mut findings = Self::default();
        let mut notice = Vec::new();
        for by in 0..members {
            for member in (0..members).filter(|member| *member != by) {
                let contacts = timeline.contacts(by, member);
                findings.check_accuracy(&timeline, (by, member), &contacts);
                findings.check_completeness(&timeline, (by, member), &contacts, &mut notice);
            }
        }
        (findings.noticed, findings.notice) = (notice.len() as u64, spread(&notice));
        findings.check_events(&timeline, members, published);
        findings
    }

    /// Checks that a live member is never missing for long.
    fn check_accuracy(&mut self, timeline: &Timeline, (by, member): (usize, usize), contacts: &[Contact]) {
        for contact in contacts {
            for absence in timeline.absences(by, member) {
                let (from, until) = (absence.from.max(contact.from), absence.until.min(contact.until));
                let lasts = until.saturating_sub(from);
                if lasts.is_zero() {
                    continue;
                }
                self.false_deaths +=
                    u64::from(absence.was_dropped && absence.from >= contact.from + RECOVERY_GRACE);
                if lasts > self.missing.lasts {
                    self.missing = Missing { by, member, from, lasts };
                }
                if lasts > MISSING_MAX {
                    let what = if absence.was_dropped { "declared dead" } else { "not known" };
                    self.violations.push(format!(
                        "{} was {what} by {} from {:.1} s to {:.1} s, although both were running and \
                         connected",
                        name_of(member),
                        name_of(by),
                        from.as_secs_f64(),
                        until.as_secs_f64()
                    ));
                }
            }
        }
    }

    /// Checks that a failed member is detected by every daemon that is not itself cut off by a partition.
    fn check_completeness(
        &mut self,
        timeline: &Timeline,
        (by, member): (usize, usize),
        contacts: &[Contact],
        notice: &mut Vec<f64>,
    ) {
        let next = contacts.iter().skip(1).map(|contact| contact.from).chain([timeline.end]);
        for (contact, next) in contacts.iter().zip(next) {
            let lost = contact.until;
            let is_still_running =
                |span: &&super::timeline::Span| span.from <= lost && span.until > lost && span.part == 0;
            let Some(span) = timeline.working(by).iter().find(is_still_running) else { continue };
            let until = next.min(span.until);
            let mut absences = timeline.absences(by, member).iter();
            if let Some(absence) = absences.find(|absence| absence.until > lost && absence.from < until) {
                // The member may already have been missing before contact was lost.
                notice.extend(absence.from.checked_sub(lost).map(|time| time.as_secs_f64()));
            } else if until.saturating_sub(lost) > NOTICE_MAX {
                self.violations.push(format!(
                    "{} was gone from {:.1} s to {:.1} s, but {} did not detect it",
                    name_of(member),
                    lost.as_secs_f64(),
                    until.as_secs_f64(),
                    name_of(by)
                ));
            }
        }
    }

    /// Checks that each event is delivered to every member that was reachable for long enough, and to no
    /// member twice.
    fn check_events(&mut self, timeline: &Timeline, members: usize, published: &[Published]) {
        let mut times = Vec::new();
        let contacts: Vec<Vec<Contact>> =
            (0..members * members).map(|pair| timeline.contacts(pair / members, pair % members)).collect();
        for Published { event, by, life, sent, acknowledged } in published {
            for to in 0..members {
                let is_due = |contact: &&Contact| {
                    let is_old = timeline
                        .ready(to, contact.lives.0)
                        .is_none_or(|ready| *sent < ready + HISTORY_WINDOW);
                    let reached = contact.until.saturating_sub(contact.from.max(*acknowledged));
                    !is_old && contact.lives.1 == *life && reached >= DUE_AFTER
                };
                let Some(contact) = contacts[to * members + by].iter().find(is_due) else { continue };
                self.deliveries += 1;
                match timeline.deliveries.get(&(*event, to, contact.lives.0)) {
                    None => self.violations.push(format!(
                        "event {event}, published by {} at {:.1} s, did not reach {}",
                        name_of(*by),
                        sent.as_secs_f64(),
                        name_of(to)
                    )),
                    Some(at) if contact.from <= *sent => {
                        times.push(at[0].saturating_sub(*sent).as_secs_f64());
                    }
                    Some(_) => {}
                }
            }
        }
        (self.events, self.delivery) = (published.len() as u64, spread(&times));
        for ((event, to, _), at) in timeline.deliveries.iter().filter(|(_, at)| at.len() > 1) {
            let at: Vec<String> = at.iter().map(|at| format!("{:.1} s", at.as_secs_f64())).collect();
            let to = name_of(*to);
            self.violations.push(format!(
                "{to} delivered event {event} {} times: at {}",
                at.len(),
                at.join(", ")
            ));
        }
    }
}

#[cfg(test)]
mod tests {
    use ovid_testbed::chaos::members::journal::What;

    use super::*;

    fn s(seconds: u64) -> Duration {
        Duration::from_secs(seconds)
    }

    /// Checks a 200 s run in which three members discover each other after one second. `records` lists what
    /// happens after that, with times in seconds.
    fn findings(records: &[(u64, What)], published: &[Published]) -> Findings {
        let mut all = Vec::new();
        for member in 0..3 {
            all.push((0, What::Launched { member, life: 1 }));
            all.push((0, What::Up { member, life: 1 }));
        }
        for by in 0..3 {
            all.extend((0..3).filter(|member| *member != by).map(|member| (1, What::Listed { by, member })));
        }
        all.extend(records.iter().cloned());
        let all: Vec<Record> = all.into_iter().map(|(at, what)| Record { at: s(at), what }).collect();
        Findings::new(3, &all, published, s(200))
    }

    fn dropped(by: usize, member: usize) -> What {
        What::Dropped { by, member }
    }

    fn listed(by: usize, member: usize) -> What {
        What::Listed { by, member }
    }

    #[test]
    fn a_long_false_positive_is_a_violation() {
        let short = findings(&[(50, dropped(0, 1)), (60, listed(0, 1))], &[]);
        assert_eq!(short.violations, Vec::<String>::new());
        assert_eq!(
            (short.missing, short.false_deaths),
            (Missing { by: 0, member: 1, from: s(50), lasts: s(10) }, 1)
        );
        let long = findings(&[(50, dropped(0, 1)), (71, listed(0, 1))], &[]);
        let expected =
            "m02 was declared dead by m01 from 50.0 s to 71.0 s, although both were running and connected";
        assert_eq!(long.violations, [expected]);
        let for_ever = findings(&[(150, dropped(0, 1))], &[]);
        assert_eq!(for_ever.violations.len(), 1);
    }

    #[test]
    fn time_counts_only_while_both_are_running_and_connected() {
        let frozen =
            [(50, What::Frozen(1)), (52, dropped(0, 1)), (52, dropped(2, 1)), (90, What::Resumed(1))];
        let back = [(100, listed(0, 1)), (101, listed(2, 1))];
        let found = findings(&[&frozen[..], &back].concat(), &[]);
        assert_eq!(
            (found.violations.len(), found.missing.lasts, found.false_deaths),
            (0, s(11), 0),
            "{found:?}"
        );
        assert_eq!((found.noticed, found.notice[2]), (2, s(2)));
        let late = [(100, listed(0, 1)), (111, listed(2, 1))];
        assert_eq!(findings(&[&frozen[..], &late].concat(), &[]).violations.len(), 1);
    }

    #[test]
    fn a_member_unknown_after_a_restart_is_a_violation() {
        let restart = [
            (50, What::Down { member: 0, life: 1 }),
            (51, What::Launched { member: 0, life: 2 }),
            (52, What::Up { member: 0, life: 2 }),
            (53, listed(0, 1)),
        ];
        let found = findings(&restart, &[]);
        assert!(found.violations[0].starts_with("m03 was not known by m01 from 52.0 s"), "{found:?}");
        assert_eq!(found.violations.len(), 1);
    }

    #[test]
    fn an_undetected_failure_is_a_violation() {
        let killed = [(50, What::Down { member: 2, life: 1 }), (53, dropped(0, 2))];
        let found = findings(&killed, &[]);
        assert_eq!(found.violations, ["m03 was gone from 50.0 s to 200.0 s, but m02 did not detect it"]);
    }

    #[test]
    fn a_lost_or_duplicated_event_is_a_violation() {
        let event = |event, at| Published { event, by: 0, life: 1, sent: s(at), acknowledged: s(at) };
        let delivered = |at, to, event| (at, What::Delivered { to, event });
        let once = [delivered(50, 0, 7), delivered(51, 1, 7), delivered(52, 2, 7)];
        let found = findings(&once, &[event(7, 50)]);
        assert_eq!((found.violations.len(), found.deliveries, found.delivery[2]), (0, 3, s(2)), "{found:?}");
        let missing = findings(&once[..2], &[event(7, 50)]);
        assert_eq!(missing.violations, ["event 7, published by m01 at 50.0 s, did not reach m03"]);
        let doubled = findings(&[&once[..], &[delivered(80, 1, 7)]].concat(), &[event(7, 50)]);
        assert_eq!(doubled.violations, ["m02 delivered event 7 2 times: at 51.0 s, 80.0 s"]);
    }

    #[test]
    fn delivery_is_required_only_to_reachable_members() {
        let event = Published { event: 7, by: 0, life: 1, sent: s(50), acknowledged: s(50) };
        let delivered = |to| (50, What::Delivered { to, event: 7 });
        let cut = |until| {
            [
                delivered(0),
                delivered(1),
                (40, What::Part { member: 2, part: 3 }),
                (until, What::Part { member: 2, part: 0 }),
            ]
        };
        let mut records = cut(60);
        records.sort_by_key(|(at, _)| *at);
        assert_eq!(findings(&records, &[event]).violations.len(), 1, "the member became reachable again");
        let mut records = cut(199);
        records.sort_by_key(|(at, _)| *at);
        let found = findings(&records, &[event]);
        assert!(!found.violations.iter().any(|what| what.contains("event")), "{found:?}");
        assert_eq!(found.deliveries, 2);
    }
}
