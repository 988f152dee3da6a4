//! Runs the simulation with correct chat servers. To prove that the checkers can fail, it also runs servers
//! that each have one injected bug.

mod bugs;
mod clients;
mod history;
mod irc;

use std::time::Duration;

use ovid_agent::Peer;
use ovid_agent::rng::Probability;
use ovid_agent::sorted::SortedMap;
use ovid_sim::tiers;
use ovid_sim::{FailureModel, Fault, Plan, Scenario, Severity, Violation, run_service};

use self::bugs::{Broken, FailsTo};
use super::checkers::{Order, Presence, Rule, Shown};
use super::journal::{Observation, Received, Room};
use super::{CalendarSetting, Chat, MessengerScenario, Setting};

fn plan(seed: u64) -> Plan {
    let failure_model = if seed.is_multiple_of(2) { FailureModel::Rst } else { FailureModel::Send };
    Plan { seed, failure_model, wire: seed.is_multiple_of(3), ..MessengerScenario.default_plan() }
}

/// Runs servers with one injected bug under these faults until a checker fails. Returns the checker's name.
macro_rules! caught {
    ($fails:expr, $faults:expr) => {
        caught!($fails, $faults, 1, None)
    };
    ($fails:expr, $faults:expr, $clusters:expr, $lost:expr) => {
        caught(
            |plan, setting| Chat::new(plan, setting, |messenger| Broken::new(messenger, $fails)),
            $faults,
            ($clusters, $lost),
        )
    };
}

fn caught(
    make: fn(&Plan, Setting) -> Chat,
    faults: &[Fault],
    (clusters, lost): (usize, Option<usize>),
) -> &'static str {
    let found = (1..=RUNS).find_map(|seed| {
        let plan = Plan { faults: faults.iter().copied().collect(), ..plan(seed) };
        // Snapshot often and keep the log short.
        let mut setting = Setting { clusters, lost, open_bytes_max: 300, ..Setting::of(&plan) };
        // The scenario makes a cluster permanently unreachable only if no user was deleted, so disable
        // deletions when `lost` is set.
        (setting.deletes, setting.leaves_groups) = (lost.is_none(), true);
        (setting.moves, setting.parts) = if clusters > 1 { (5, 5) } else { (0, 0) };
        (setting.options.compact_bytes, setting.options.part_bytes_max) = (500, 300);
        setting.options.keep_after = Duration::from_millis(20);
        let mut chat = make(&plan, setting);
        let (per_step, longest) = (Probability::percent(50), Duration::from_millis(300));
        chat.severity = Some(Severity { per_step, longest, crashed_max: 1, disks: false });
        run_service(&mut chat, &plan, None).violation.map(|violation| (seed, violation))
    });
    let (seed, Violation { checker, what, .. }) =
        found.unwrap_or_else(|| panic!("no checker failed in {RUNS} runs"));
    println!("seed {seed}: {checker}: {what}");
    checker
}

const RUNS: u64 = 40;
const CRASHES: &[Fault] = &[Fault::Crash, Fault::Break, Fault::Partition];

#[test]
fn a_server_that_acknowledges_before_the_commit_is_caught() {
    let checker = caught!(FailsTo::WaitForCommit, CRASHES);
    assert!(["once", "order", "remembered", "delivered"].contains(&checker), "{checker}");
}

#[test]
fn a_server_that_considers_sent_messages_read_is_caught() {
    assert_eq!(caught!(FailsTo::WaitForAcknowledgements, &[]), "marks");
}

#[test]
fn a_server_that_does_not_store_read_marks_is_caught() {
    assert_eq!(caught!(FailsTo::StoreReadMarks, &[]), "class-reads");
}

#[test]
fn a_server_that_shows_messages_to_others_is_caught() {
    assert_eq!(caught!(FailsTo::SeparateUsers, &[]), "strangers");
}

#[test]
fn a_server_that_accepts_repeated_messages_as_new_is_caught() {
    let checker = caught!(FailsTo::Deduplicate, CRASHES);
    // Such a server also fails to recognize a returning client, and orders retransmitted messages after newer
    // ones.
    assert!(["once", "remembered", "order"].contains(&checker), "{checker}");
}

#[test]
fn a_server_that_does_not_keep_the_order_is_caught() {
    assert_eq!(caught!(FailsTo::KeepTheOrder, &[]), "order");
}

#[test]
fn a_server_that_omits_message_numbers_from_snapshots_is_caught() {
    let checker = caught!(FailsTo::KeepNumbers, CRASHES);
    assert!(["remembered", "once"].contains(&checker), "{checker}");
}

#[test]
fn a_server_that_omits_messages_from_snapshots_is_caught() {
    let checker = caught!(FailsTo::KeepMessages, CRASHES);
    // A new message may get the position of a lost one, and then wrongly counts as read, so `marks` can fail
    // too.
    assert!(["delivered", "history", "marks"].contains(&checker), "{checker}");
}

#[test]
fn a_server_that_pushes_out_of_order_is_caught() {
    assert_eq!(caught!(FailsTo::PushInOrder, &[]), "order");
}

#[test]
fn a_server_that_sends_decreasing_read_marks_is_caught() {
    assert_eq!(caught!(FailsTo::KeepMarksMonotonic, &[]), "marks");
}

#[test]
fn a_server_that_does_not_answer_is_caught() {
    assert_eq!(caught!(FailsTo::Answer, &[]), "answered");
}

#[test]
fn a_server_that_does_not_fetch_from_other_clusters_is_caught() {
    assert_eq!(caught!(FailsTo::Fetch, &[], 2, None), "delivered");
}

#[test]
fn a_server_that_acknowledges_before_the_import_is_caught() {
    let checker = caught!(FailsTo::ImportFirst, CRASHES, 2, None);
    assert!(["delivered", "marks"].contains(&checker), "{checker}");
}

#[test]
fn a_server_that_reports_fetched_messages_as_read_is_caught() {
    let checker = caught!(FailsTo::WaitForReaders, &[], 2, None);
    assert!(["delivered", "marks"].contains(&checker), "{checker}");
}

#[test]
fn a_server_that_does_not_send_the_origin_of_messages_is_caught() {
    assert_eq!(caught!(FailsTo::SendOrigin, CRASHES, 2, None), "shown");
}

#[test]
fn a_server_that_imports_messages_twice_is_caught() {
    let checker = caught!(FailsTo::DeduplicateFetched, CRASHES, 2, None);
    assert!(["once", "shown"].contains(&checker), "{checker}");
}

#[test]
fn a_server_that_reorders_fetched_messages_is_caught() {
    let checker = caught!(FailsTo::FetchInOrder, &[], 2, None);
    assert!(["order", "once"].contains(&checker), "{checker}");
}

#[test]
fn a_server_that_imports_for_the_wrong_user_is_caught() {
    let checker = caught!(FailsTo::FetchForTheRightUser, &[], 2, None);
    assert!(["strangers", "delivered"].contains(&checker), "{checker}");
}

#[test]
fn a_server_that_waits_for_another_cluster_is_caught() {
    let checker = caught!(FailsTo::ServeWhilePartitioned, &[], 2, Some(1));
    assert!(["answered", "class-reads"].contains(&checker), "{checker}");
}

#[test]
fn a_server_that_omits_parts_of_the_history_is_caught() {
    assert_eq!(caught!(FailsTo::SendWholeHistory, &[]), "history");
}

#[test]
fn a_server_that_does_not_share_presence_is_caught() {
    assert_eq!(caught!(FailsTo::SharePresence, &[]), "presence");
}

#[test]
fn a_server_that_does_not_let_users_leave_a_group_is_caught() {
    assert_eq!(caught!(FailsTo::RemoveMembers, &[]), "strangers");
}

#[test]
fn a_server_that_does_not_delete_users_is_caught() {
    assert_eq!(caught!(FailsTo::DeleteUsers, &[]), "heirs");
}

#[test]
fn a_server_that_reads_the_wall_clock_only_once_is_caught() {
    let chat = |plan: &Plan, setting| {
        let setting = Setting { calendars: CalendarSetting { sets: 20, reads_once: true }, ..setting };
        Chat::new(plan, setting, |messenger| messenger)
    };
    assert_eq!(caught(chat, CRASHES, (1, None)), "times");
}

#[test]
fn the_correct_chat_passes_all_checks_and_runs_cover_all_features() {
    let mut counts: SortedMap<&str, u32> = SortedMap::new();
    for seed in tiers::sample(1..=12) {
        let plan = plan(seed);
        let mut chat = Chat::new(&plan, Setting::of(&plan), |messenger| messenger);
        let outcome = run_service(&mut chat, &plan, None);
        assert_eq!(outcome.violation, None, "seed {seed}");
        for seen in chat.journal.borrow().iter() {
            let is_away = |name: &str, cluster: usize| {
                let mut users = chat.users.iter().filter(|user| user.name == name);
                users.any(|user| user.home != cluster)
            };
            let what = match seen {
                Observation::LoggedIn { user, cluster, .. } if is_away(user, *cluster) => "guests",
                Observation::Received(Received { from: Some(_), .. }) => "fetched from another cluster",
                Observation::Received(_) => "received",
                Observation::Shown { .. } => "shown",
                Observation::Abandoned { .. } => "abandoned",
                Observation::VisitDone { .. } => "visits",
                Observation::Moved { .. } => "moves",
                Observation::Deleted { .. } => "deleted",
                Observation::LeftGroup { .. } => "left a group",
                Observation::HistoryRead(looked) if looked.messages.len() > 7 => "history reads",
                Observation::PresenceList { .. } => "presence requests",
                Observation::Closing { lost: Some(_) } => "lost clusters",
                _ => continue,
            };
            *counts.entry(what).or_default() += 1;
        }
    }
    println!("{counts:?}");
    let enough = [
        ("received", 1_000),
        ("shown", 1_000),
        ("fetched from another cluster", 100),
        ("abandoned", 1),
        ("visits", 8),
        ("moves", 20),
        ("guests", 4),
        ("lost clusters", 1),
        ("left a group", 1),
        ("history reads", 8),
        ("deleted", 1),
        ("presence requests", 8),
    ];
    for (what, least) in enough {
        let count = counts.get(what).copied().unwrap_or_default();
        assert!(!tiers::has_all_seeds() || count >= least, "the runs cover too few events: {what} {count}");
    }
}

#[test]
fn a_client_that_shows_a_message_wrongly_is_caught() {
    let client = (Peer(7), 1);
    let place = |sequence| (Room { cluster: 0, conversation: 5 }, sequence);
    let got = |sequence| {
        let (user, sender, text) = ("u1".to_owned(), "u3".to_owned(), format!("text {sequence}"));
        let place = place(sequence);
        Observation::Received(Received {
            user,
            client,
            connection: 1,
            sender,
            from: None,
            text,
            place,
            time_ms: 0,
        })
    };
    let shown = |sequence| {
        let (user, of, text) = ("u1".to_owned(), "u3".to_owned(), format!("text {sequence}"));
        Observation::Shown { client, user, of, text, place: place(sequence) }
    };
    let sees = |all: &[Observation]| {
        let mut rule = Shown::default();
        all.iter().try_for_each(|seen| rule.observe(seen))
    };
    assert_eq!(sees(&[got(1), shown(1), got(1), got(2), shown(2)]), Ok(()));
    sees(&[got(1), shown(1), got(1), shown(1)]).expect_err("twice");
    sees(&[got(1), got(2), shown(2), shown(1)]).expect_err("in another order");
    sees(&[got(1), shown(1), shown(2)]).expect_err("shown before it arrived");
}

#[test]
fn a_server_that_does_not_announce_a_deletion_is_caught() {
    let (client, user, cluster) = ((Peer(7), 1), "u1".to_owned(), 0);
    let other = || "u4".to_owned();
    let presence = |online| Observation::PresenceChange { client, user: other(), online };
    let asked = || Observation::PresenceList { client, presence: Vec::new() };
    let deleted = |cluster| Observation::Deleted { user: other(), cluster };
    let logged_in = Observation::LoggedIn { client, user: user.clone(), cluster };
    let judged = |all: &[Observation]| {
        let mut rule = Presence::new([user.clone()].into());
        let begun = [logged_in.clone(), Observation::Closing { lost: None }, asked()];
        begun.iter().chain(all).try_for_each(|seen| rule.observe(seen))?;
        rule.settled(&|_| true)
    };
    assert_eq!(judged(&[presence(true), deleted(0), presence(false)]), Ok(()));
    assert_eq!(judged(&[presence(true), presence(false), deleted(0)]), Ok(()));
    assert_eq!(judged(&[presence(true), deleted(1), asked()]), Ok(()));
    assert_eq!(judged(&[deleted(0)]), Ok(()));
    let again = [presence(true), deleted(0), Observation::LoggedOut { client }, logged_in.clone(), asked()];
    assert_eq!(judged(&again), Ok(()), "a new log-in resets the known presence");
    judged(&[presence(true), deleted(0), asked()]).expect_err("a presence list does not announce a deletion");
}

#[test]
fn the_simulation_is_deterministic() {
    let run = |seed| MessengerScenario.run(&plan(seed), None).figures.digest;
    assert_eq!(run(3), run(3));
    assert_ne!(run(3), run(4));
}

#[test]
fn a_chat_with_shards_keeps_the_guarantees_while_it_grows() {
    for shards in tiers::sample(1..=2) {
        let plan = Plan { servers: 18, steps: 160, ..plan(u64::from(shards) + 1) };
        let mut chat = super::sharded::ShardedChat::new(&plan);
        chat.begins_with = shards;
        let violation = run_service(&mut chat, &plan, None).violation;
        assert!(violation.is_none(), "from {shards} shards: {violation:?}");
    }
}

#[test]
fn a_connection_may_repeat_a_message_only_after_another_log_in() {
    let client = (Peer(1), 1);
    let received = Observation::Received(Received {
        user: "ann".to_owned(),
        client,
        connection: 7,
        sender: "ben".to_owned(),
        from: None,
        text: "m1".to_owned(),
        place: (Room { cluster: 0, conversation: 1 }, 1),
        time_ms: 0,
    });
    for (connection, is_allowed) in [(7, true), (8, false)] {
        let mut order = Order::default();
        assert_eq!(order.observe(&received), Ok(()));
        assert_eq!(order.observe(&Observation::Welcomed { client, connection }), Ok(()));
        assert_eq!(order.observe(&received).is_ok(), is_allowed);
        assert!(order.observe(&received).is_err());
    }
}
