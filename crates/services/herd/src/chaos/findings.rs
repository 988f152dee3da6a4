//! Checks a chaos run, and reports its statistics and violations.

use std::time::Duration;

use ovid_agent::sorted::{SortedMap, SortedSet};
use ovid_testbed::chaos::members::journal::{Record, What};
use ovid_testbed::chaos::members::{name_of, spread};

use super::evidence::{Evidence, Listing, Post};
use super::groups::Group;

#[derive(Clone, Debug, Default)]
pub(crate) struct Findings {
    /// The number of messages that nodes accepted, and how many of them were replies.
    pub accepted: u64,
    pub answers: u64,
    /// The number of times that a user's web page showed a message. `delays` holds the median, 99th
    /// percentile and maximum latency of these deliveries.
    pub shown: u64,
    pub delays: [Duration; 3],
    /// The number of accepted messages that were lost because the disks of all nodes that had them were
    /// wiped.
    pub wiped: u64,
    /// How often a page showed a reply before its parent (the message that it replies to), because no node
    /// that had the parent was reachable in time.
    pub forced: u64,
    pub violations: Vec<String>,
}

/// The input of the checks.
struct Checked<'r> {
    groups: &'r [Group],
    evidence: &'r Evidence,
    /// The injected faults.
    records: &'r [Record],
    /// The final message list of each follower of each group.
    last: &'r [Listing],
}

/// A received message is assumed to be on disk after this time, unless its node is killed first.
const STORED_AFTER: Duration = Duration::from_secs(2);

/// How long a node withholds a reply from its web page while the parent is missing. The timeout does not
/// apply to message lists, which must always be ordered correctly.
const PARENT_TIMEOUT: Duration = Duration::from_secs(30);

impl Findings {
    /// Checks a run. `last` holds the final message list of each follower of each group.
    pub(crate) fn new(groups: &[Group], evidence: &Evidence, records: &[Record], last: &[Listing]) -> Self {
        let checked = Checked { groups, evidence, records, last };
        let accepted = evidence.posts.iter().filter(|post| post.accepted.is_some());
        let shown = evidence.pages.iter().flat_map(|page| &page.shown);
        let delays = shown.filter_map(|(at, number)| {
            let post = evidence.post(*number)?;
            Some(at.saturating_sub(post.sent).as_secs_f64())
        });
        let delays: Vec<f64> = delays.collect();
        let mut findings = Self {
            accepted: accepted.clone().count() as u64,
            answers: accepted.filter(|post| post.answers.is_some()).count() as u64,
            shown: delays.len() as u64,
            delays: spread(&delays),
            ..Self::default()
        };
        findings.violations.extend(checked.outsiders());
        findings.violations.extend(checked.repeated());
        let (wrong, forced) = checked.early_replies();
        findings.violations.extend(wrong);
        findings.forced = forced;
        findings.violations.extend(checked.differences());
        findings.violations.extend(checked.other_orders());
        findings.check_lost(&checked);
        findings
    }

    /// Reports lost messages. A message is excused only if every node that had stored it was wiped.
    fn check_lost(&mut self, checked: &Checked<'_>) {
        let listed: SortedSet<u64> =
            checked.last.iter().flat_map(|listing| &listing.messages).copied().collect();
        let holders = checked.holders();
        for (number, post) in
            (0..).zip(&checked.evidence.posts).filter(|(number, _)| !listed.contains(number))
        {
            if let Some(holder) = holders.get(&number) {
                self.violations.push(format!(
                    "{} is lost, although {} had it and kept its disk",
                    checked.name(number),
                    name_of(*holder)
                ));
            } else if post.accepted.is_some() {
                self.wiped += 1;
            }
        }
    }
}

impl Evidence {
    pub(crate) fn post(&self, number: u64) -> Option<&Post> {
        self.posts.get(usize::try_from(number).ok()?)
    }
}

impl Checked<'_> {
    /// Describes a message in a violation report.
    fn name(&self, number: u64) -> String {
        match self.evidence.post(number) {
            Some(post) => format!(
                "#{number} (sent by {} to {} at {:.1} s)",
                name_of(post.by),
                self.groups[post.group].title(),
                post.sent.as_secs_f64()
            ),
            None => format!("#{number}"),
        }
    }

    /// Maps each message to a node that stored the message and has not been wiped since.
    fn holders(&self) -> SortedMap<u64, usize> {
        let ends = |member: usize, from: Duration, until: Duration, is_wipe: bool| {
            let is_end = |what: &What| match what {
                What::Wiped(wiped) => is_wipe && *wiped == member,
                What::Down { member: down, .. } => !is_wipe && *down == member,
                _ => false,
            };
            let mut later = self.records.iter().filter(|record| record.at >= from && record.at <= until);
            later.any(|record| is_end(&record.what))
        };
        let keeps = |member, from| !ends(member, from, Duration::MAX, true);
        let mut holders = SortedMap::new();
        for (number, post) in (0..).zip(&self.evidence.posts) {
            // A node persists its own user's message before acknowledging it.
            if post.accepted.is_some() && keeps(post.by, post.sent) {
                holders.insert(number, post.by);
            }
        }
        let pages = self.evidence.pages.iter().filter(|page| keeps(page.member, page.opened));
        let shown = pages
            .flat_map(|page| page.shown.iter().map(|(at, number)| (page.member, page.opened, *at, *number)));
        let listings = self.evidence.listings.iter().filter(|listing| keeps(listing.member, listing.at));
        let listed = listings.flat_map(|listing| {
            listing.messages.iter().map(|number| (listing.member, listing.at, listing.at, *number))
        });
        for (member, from, at, number) in shown.chain(listed) {
            if !holders.contains_key(&number) && !ends(member, from, at + STORED_AFTER, false) {
                holders.insert(number, member);
            }
        }
        holders
    }

    /// The listings taken during the run and at its end.
    fn listings(&self) -> impl Iterator<Item = &Listing> {
        self.evidence.listings.iter().chain(self.last)
    }

    /// Reports messages that were shown to a non-member, shown in the wrong group, or shown although nobody
    /// wrote them.
    fn outsiders(&self) -> Vec<String> {
        let shown = self
            .evidence
            .pages
            .iter()
            .flat_map(|page| page.shown.iter().map(|(_, number)| (page.member, None, *number)));
        let listed = self.listings().flat_map(|listing| {
            listing.messages.iter().map(|number| (listing.member, Some(listing.group), *number))
        });
        let mut seen: Vec<(usize, Option<usize>, u64)> = shown.chain(listed).collect();
        seen.sort_unstable();
        seen.dedup();
        let wrong = seen.into_iter().filter_map(|(member, group, number)| {
            let by = name_of(member);
            let Some(post) = self.evidence.post(number) else {
                return Some(format!("{by} sees #{number}, which nobody has written"));
            };
            if !self.groups[post.group].people.contains(&member) {
                return Some(format!("{by} sees {}, but is not one of its recipients", self.name(number)));
            }
            let group = group.filter(|group| *group != post.group)?;
            Some(format!("{by} sees {} in {}", self.name(number), self.groups[group].title()))
        });
        wrong.collect()
    }

    /// Reports messages that appear twice on one page or in one list.
    fn repeated(&self) -> Vec<String> {
        let pages = self.evidence.pages.iter().map(|page| {
            (page.member, "page", page.shown.iter().map(|(_, number)| *number).collect::<Vec<_>>())
        });
        let lists = self.listings().map(|listing| (listing.member, "list", listing.messages.clone()));
        let mut wrong = Vec::new();
        for (member, what, numbers) in pages.chain(lists) {
            let mut seen = SortedSet::new();
            for number in numbers.into_iter().filter(|number| !seen.insert(*number)) {
                wrong.push(format!("a {what} of {} shows {} twice", name_of(member), self.name(number)));
            }
        }
        wrong
    }

    /// Reports replies that appear before their parent on a page or in a list. Also returns how many replies
    /// a page legitimately showed early, because the wait for the parent had timed out.
    fn early_replies(&self) -> (Vec<String>, u64) {
        let pages = self.evidence.pages.iter().map(|page| (page.member, "page", page.shown.clone()));
        let lists = self.listings().map(|listing| {
            let shown = listing.messages.iter().map(|number| (listing.at, *number));
            (listing.member, "list", shown.collect())
        });
        let (mut wrong, mut forced) = (Vec::new(), 0);
        for (member, what, shown) in pages.chain(lists) {
            let mut answered = SortedMap::new();
            for (at, number) in shown {
                match answered.get(&number) {
                    Some((_, true)) if what == "page" => forced += 1,
                    Some((answer, _)) => wrong.push(format!(
                        "a {what} of {} shows #{answer} before {}, which it answers",
                        name_of(member),
                        self.name(number)
                    )),
                    None => {}
                }
                if let Some((post, message)) =
                    self.evidence.post(number).and_then(|post| Some((post, post.answers?)))
                {
                    answered.insert(message, (number, at >= post.sent + PARENT_TIMEOUT));
                }
            }
        }
        (wrong, forced)
    }

    /// Reports messages that one follower lacks at the end although another follower has them.
    fn differences(&self) -> Vec<String> {
        let mut wrong = Vec::new();
        for group in 0..self.groups.len() {
            let last: Vec<&Listing> = self.last.iter().filter(|listing| listing.group == group).collect();
            let mut owners = SortedMap::new();
            for listing in &last {
                owners.extend(listing.messages.iter().map(|number| (*number, listing.member)));
            }
            for listing in &last {
                let has: SortedSet<u64> = listing.messages.iter().copied().collect();
                let lacking = owners.iter().filter(|(number, _)| !has.contains(number));
                wrong.extend(lacking.map(|(number, owner)| {
                    let (by, owner) = (name_of(listing.member), name_of(*owner));
                    format!("{by} lacks {}, which {owner} has", self.name(*number))
                }));
            }
        }
        wrong
    }

    /// Reports messages that two followers listed in different orders at any time.
    fn other_orders(&self) -> Vec<String> {
        let mut orders: SortedMap<usize, SortedMap<u64, usize>> = SortedMap::new();
        for listing in self.last {
            let places = listing.messages.iter().copied().zip(0..);
            // Use the longest final list as the reference order, since it is the most complete.
            let order = orders.entry(listing.group).or_default();
            if listing.messages.len() > order.len() {
                *order = places.collect();
            }
        }
        let mut wrong = Vec::new();
        for listing in self.listings() {
            let Some(order) = orders.get(&listing.group) else { continue };
            let known: Vec<u64> =
                listing.messages.iter().copied().filter(|number| order.contains_key(number)).collect();
            let swapped = known.windows(2).find(|two| order[&two[0]] > order[&two[1]]);
            wrong.extend(swapped.map(|two| {
                format!(
                    "{} listed #{} before {} at {:.1} s, but others list them in the opposite order",
                    name_of(listing.member),
                    two[0],
                    self.name(two[1]),
                    listing.at.as_secs_f64()
                )
            }));
        }
        wrong
    }
}

#[cfg(test)]
mod tests {
    use super::super::evidence::Page;
    use super::super::groups::Kind;
    use super::*;

    fn s(seconds: u64) -> Duration {
        Duration::from_secs(seconds)
    }

    /// Three users, two of whom share a private group. Message 0 is in the open group, message 1 replies to
    /// it, and message 2 is private.
    struct History {
        evidence: Evidence,
        records: Vec<Record>,
        last: Vec<Listing>,
    }

    impl History {
        fn new() -> Self {
            let post =
                |by, group, answers, at| Post { by, group, answers, sent: s(at), accepted: Some(s(at)) };
            let posts = vec![post(0, 0, None, 1), post(1, 0, Some(0), 2), post(0, 1, None, 3)];
            let page = |member, numbers: &[u64]| Page {
                member,
                opened: s(0),
                shown: numbers.iter().map(|number| (s(4), *number)).collect(),
            };
            let pages = vec![page(0, &[0, 1, 2]), page(1, &[0, 2, 1]), page(2, &[0, 1])];
            let listing = |member, group, messages: &[u64]| Listing {
                member,
                group,
                at: s(9),
                messages: messages.into(),
            };
            let last = vec![
                listing(0, 0, &[0, 1]),
                listing(1, 0, &[0, 1]),
                listing(2, 0, &[0, 1]),
                listing(0, 1, &[2]),
                listing(1, 1, &[2]),
            ];
            Self { evidence: Evidence { posts, pages, listings: Vec::new() }, records: Vec::new(), last }
        }

        fn findings(&self) -> Findings {
            let groups = [
                Group { kind: Kind::Open, name: "square", people: vec![0, 1, 2] },
                Group { kind: Kind::Private, name: "tea", people: vec![0, 1] },
            ];
            Findings::new(&groups, &self.evidence, &self.records, &self.last)
        }

        /// Asserts that there is exactly one violation and returns it.
        fn violation(&self) -> String {
            let mut violations = self.findings().violations;
            assert_eq!(violations.len(), 1, "{violations:?}");
            violations.remove(0)
        }
    }

    #[test]
    fn a_correct_history_has_no_violations() {
        let findings = History::new().findings();
        assert_eq!(findings.violations, Vec::<String>::new());
        assert_eq!((findings.accepted, findings.answers, findings.shown, findings.wiped), (3, 1, 8, 0));
    }

    #[test]
    fn a_follower_that_lacks_a_message_is_reported() {
        let mut history = History::new();
        history.last[2].messages = vec![0];
        assert_eq!(history.violation(), "m03 lacks #1 (sent by m02 to square at 2.0 s), which m02 has");
    }

    #[test]
    fn a_message_that_is_shown_twice_is_reported() {
        let mut history = History::new();
        history.evidence.pages[2].shown.push((s(5), 1));
        assert_eq!(history.violation(), "a page of m03 shows #1 (sent by m02 to square at 2.0 s) twice");
    }

    #[test]
    fn followers_with_different_orders_are_reported() {
        let mut history = History::new();
        history.evidence.posts[1].answers = None;
        history.last[1].messages.reverse();
        let expected = "m02 listed #1 before #0 (sent by m01 to square at 1.0 s) at 9.0 s, but others list \
                        them in the opposite order";
        assert_eq!(history.violation(), expected);
        // The order must not change during the run either.
        let early = Listing { at: s(4), ..history.last[1].clone() };
        history.last[1].messages.reverse();
        history.evidence.listings.push(early);
        assert!(history.violation().contains("at 4.0 s"));
    }

    #[test]
    fn a_reply_before_its_parent_is_reported() {
        let mut history = History::new();
        history.evidence.pages[2].shown.reverse();
        let expected = "a page of m03 shows #1 before #0 (sent by m01 to square at 1.0 s), which it answers";
        assert_eq!(history.violation(), expected);
        for shown in &mut history.evidence.pages[2].shown {
            shown.0 = s(32);
        }
        let findings = history.findings();
        assert_eq!(
            (findings.violations, findings.forced),
            (Vec::new(), 1),
            "the wait for the parent timed out"
        );
        history.last[2].messages.reverse();
        assert!(!history.findings().violations.is_empty(), "lists always have the right order");
    }

    #[test]
    fn a_message_shown_to_a_non_member_is_reported() {
        let mut history = History::new();
        history.evidence.pages[2].shown.push((s(5), 2));
        assert_eq!(
            history.violation(),
            "m03 sees #2 (sent by m01 to tea (private) at 3.0 s), but is not one of its recipients"
        );
        let mut history = History::new();
        history.last[0].messages.push(2);
        history.last[1].messages.push(2);
        history.last[2].messages.push(2);
        assert_eq!(history.findings().violations.len(), 3, "a private message appears in the open group");
    }

    #[test]
    fn an_accepted_message_may_be_lost_only_if_all_holders_were_wiped() {
        let mut history = History::new();
        history.last[3].messages.clear();
        history.last[4].messages.clear();
        assert!(
            history
                .violation()
                .starts_with("#2 (sent by m01 to tea (private) at 3.0 s) is lost, although m01 had it")
        );
        history.records.push(Record { at: s(6), what: What::Wiped(0) });
        assert!(history.violation().ends_with("although m02 had it and kept its disk"));
        // The second follower was killed before the message reached its disk.
        history.records.push(Record { at: s(5), what: What::Down { member: 1, life: 1 } });
        let findings = history.findings();
        assert_eq!((findings.violations, findings.wiped), (Vec::new(), 1));
    }
}
