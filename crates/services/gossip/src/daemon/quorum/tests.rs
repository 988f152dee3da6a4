//! Unit tests of one daemon's decisions. `ovid sim keys` tests whole clusters.

use super::group::{Candidate, Step};
use super::packet::Seat;
use super::reaper::Reaper;
use super::store::{Command, Lease, Leases};
use super::*;
use crate::daemon::directory::{Directory, sample};
use crate::daemon::model;

fn fresh() -> Status {
    Status { is_fresh: true, ..Status::default() }
}

fn voter(log: u64, term: u64, leads: bool) -> Status {
    let seats =
        ["a", "b", "c"].map(|name| Seat { name: name.to_owned(), votes: true, is_current: leads }).into();
    Status { log: Some(log), term, leads, has_state: true, is_ready: true, seats, ..Status::default() }
}

/// Builds the group as the first candidate in `all` sees it. A candidate without a status is down.
fn group(size: usize, all: &[(&str, Option<Status>)]) -> Group {
    let mut group = Quorum::new(all[0].0, Some(size), Key::new([0; 32]), Enforcement::Off).group;
    for (link, (name, status)) in (LOCAL..).zip(all) {
        let advert = Advert {
            voters: size,
            acl: Enforcement::Off,
            has_log: status.as_ref().is_none_or(|status| status.log.is_some()),
        };
        let candidate = Candidate { advert, address: ([10, 0, 0, 1], 1).into(), is_alive: status.is_some() };
        group.candidates.insert((*name).to_owned(), candidate);
        group.peers.insert(link, ((*name).to_owned(), status.clone()));
    }
    group
}

#[test]
fn only_the_first_of_enough_fresh_candidates_founds_a_log() {
    let step = |names: &[&'static str]| {
        group(3, &names.iter().map(|name| (*name, Some(fresh()))).collect::<Vec<_>>()).next_step()
    };
    assert_eq!(
        [step(&["a", "b"]), step(&["b", "a", "c"]), step(&["a", "b", "c"])],
        [None, None, Some(Step::Found)]
    );
    let mut disagreeing = group(3, &[("a", Some(fresh())), ("b", Some(fresh())), ("c", Some(fresh()))]);
    disagreeing.candidates.get_mut("c").unwrap().advert.voters = 5;
    assert!(disagreeing.next_step().is_none() && disagreeing.trouble().contains("c has --voters 5"));
}

#[test]
fn empty_disks_never_found_a_second_log_while_a_voter_with_data_is_known() {
    for old in [None, Some(Status { is_ready: false, seats: Vec::new(), ..voter(1, 1, false) })] {
        let all = [("a", Some(fresh())), ("b", Some(fresh())), ("d", Some(fresh())), ("c", old)];
        assert_eq!(group(3, &all).next_step(), None);
    }
    // The link may fail just after a founder's first status.
    let begun = Status { seats: voter(1, 1, false).seats[..1].to_vec(), ..Status::default() };
    let step = |[own, other]: [&str; 2]| {
        group(3, &[(own, Some(fresh())), (other, Some(begun.clone())), ("c", Some(fresh()))]).next_step()
    };
    assert_eq!(step(["b", "a"]), None);
    // But a candidate that only waits for a founder's log does not keep that founder from starting again.
    assert_eq!(step(["a", "b"]), Some(Step::Found));
    let wiped = group(3, &[("a", Some(fresh())), ("b", Some(voter(1, 1, true)))]);
    assert_eq!(wiped.next_step(), Some(Step::Join(vec!["b".into(), "c".into()])));
    assert_eq!(group(3, &[("d", Some(fresh())), ("b", Some(voter(1, 1, true)))]).next_step(), None);
}

#[test]
fn the_error_without_a_leader_tells_empty_disks_from_unreachable_voters() {
    let intact = || Some(Status { is_ready: false, ..voter(1, 1, false) });
    for ([a, b, c], expected) in [
        ([intact(), None, None], "3 voters is needed, but these are down or unreachable: b, c"),
        ([intact(), Some(fresh()), Some(fresh())], "no complete copy of the keys: b, c; if"),
        ([intact(), Some(fresh()), None], "unreachable: c, and these have no complete copy of the keys: b"),
        ([intact(), intact(), None], "have not elected a leader"),
        ([Some(fresh()), None, None], "force-leave"),
    ] {
        let trouble = group(3, &[("a", a), ("b", b), ("c", c)]).trouble();
        assert!(trouble.contains(expected), "{trouble}");
    }
}

#[test]
fn a_voter_without_its_state_file_ignores_a_founder_whose_group_has_not_formed() {
    let founder = Status { has_state: false, is_ready: false, ..voter(1, 1, true) };
    let is_ignored = |voters: usize, leader: &Status| {
        let own = Status { term: 1, seats: founder.seats[..voters].to_vec(), ..Status::default() };
        group(3, &[("b", Some(own)), ("a", Some(leader.clone()))]).is_from_other_log(1)
    };
    assert!(is_ignored(3, &founder));
    assert!(!is_ignored(1, &founder) && !is_ignored(3, &voter(2, 3, true)));
}

#[test]
fn an_empty_voter_ignores_the_log_that_a_recovery_has_abandoned() {
    let (abandoned, alone) =
        (Status { is_ready: false, ..voter(1, 1, false) }, Status { seats: Vec::new(), ..voter(2, 2, true) });
    let view = group(3, &[("a", Some(fresh())), ("b", Some(abandoned)), ("c", Some(alone))]);
    assert_eq!((view.next_step(), view.is_from_other_log(1), view.is_from_other_log(2)), (None, true, false));
}

#[test]
fn requests_avoid_a_deposed_leader_a_lagging_voter_and_a_split_group() {
    let link = |own: Status, other: Status| {
        group(3, &[("a", Some(own)), ("b", Some(other))]).target().map(|target| target.link)
    };
    assert_eq!(link(voter(1, 2, false), voter(1, 2, true)), Some(LOCAL));
    assert_eq!(link(voter(1, 2, true), voter(1, 3, false)), Some(1));
    assert_eq!(link(voter(1, 2, false), Status { leads: true, ..voter(1, 2, false) }), Some(1));
    let mut split = group(3, &[("a", Some(voter(1, 2, true))), ("b", Some(voter(7, 2, true)))]);
    for (other, is_usable) in [
        (Some(voter(7, 2, true)), false),
        (Some(Status { is_ready: false, ..voter(7, 3, false) }), false),
        (None, true),
    ] {
        split.peers.insert(1, ("b".to_owned(), other));
        split.detect_split_brain();
        assert_eq!(split.target().is_some(), is_usable);
    }
}

/// The commands that the reaper proposes at time `seconds`, given one session with a TTL of 10 s and the
/// check `c`.
fn sweep(reaper: &mut Reaper, seconds: u64, renewals: u64, check: model::Status) -> Vec<Command> {
    let mut directory = Directory::new("n", "dc");
    directory.set_member(sample::member("n"));
    directory.set_check("n", "c", Some(sample::check("", check)));
    let lease = Lease { node: "n".to_owned(), checks: vec!["c".to_owned()], ttl_ms: 10_000, renewals };
    let leases = Leases { sessions: [("s".to_owned(), lease)].into(), ..Leases::default() };
    reaper.sweep(Time::ZERO + Duration::from_secs(seconds), leases, &directory)
}

#[test]
fn a_session_expires_at_twice_its_ttl_after_the_leader_last_saw_a_renewal() {
    let mut reaper = Reaper::default();
    for (seconds, renewals) in [(100, 4), (119, 4), (130, 5), (149, 5)] {
        assert!(sweep(&mut reaper, seconds, renewals, model::Status::Warning).is_empty(), "{seconds}");
    }
    assert!(matches!(
        sweep(&mut reaper, 150, 5, model::Status::Passing)[..],
        [Command::Expire { renewals: 5, .. }]
    ));
}

#[test]
fn a_critical_check_ends_a_session_unless_gossip_may_still_be_behind() {
    use model::Status::{Critical, Passing};
    for (steps, ends_at) in [
        ([(0, Critical), (9, Critical), (10, Critical)], 10),
        ([(0, Critical), (1, Passing), (2, Critical)], 2),
    ] {
        let mut reaper = Reaper::default();
        for (seconds, check) in steps {
            assert_eq!(
                matches!(sweep(&mut reaper, seconds, 0, check)[..], [Command::Destroy(_)]),
                seconds == ends_at
            );
        }
    }
}

#[test]
fn a_new_session_on_the_leader_itself_gets_no_grace() {
    let mut reaper = Reaper::default();
    reaper.sweep(Time::ZERO, Leases::default(), &Directory::new("n", "dc"));
    assert!(matches!(sweep(&mut reaper, 1, 0, model::Status::Critical)[..], [Command::Destroy(_)]));
}

#[test]
fn a_long_response_is_joined_around_short_ones_and_dropped_if_a_part_is_lost() {
    let mut quorum = Quorum::new("a", None, Key::new([0; 32]), Enforcement::Off);
    let parts = [(0, 6, "ab"), (0, 1, "x"), (2, 6, "cd"), (4, 6, "ef"), (0, 6, "gh"), (4, 6, "kl")];
    let joined = parts
        .into_iter()
        .filter_map(|(offset, total, text)| quorum.join_parts(1, offset, total, text.into()));
    assert_eq!(joined.collect::<Vec<_>>(), ["x", "abcdef"]);
}
