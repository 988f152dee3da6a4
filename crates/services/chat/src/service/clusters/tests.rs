use ovid_agent::rng::Probability;
use ovid_sim::tiers;

use super::super::{GroupChange, Target};
use super::*;
use crate::proto::route::Payload;
use crate::service::{Effect, Sequence};

mod net;

use self::net::Net;

const EAST: usize = 0;
const WEST: usize = 1;

/// Creates two clusters, east and west, with the users ann from the east and bob from the west. Returns each
/// user's id in each cluster.
fn pair(seed: u64) -> (Net, [UserId; 2], [UserId; 2]) {
    let mut net = Net::new(seed, &[("east", 3), ("west", 2)]);
    let ann = [net.register(EAST, "ann"), net.guest(WEST, EAST, "ann")];
    // Register an extra user, so that bob's id differs between the clusters.
    net.register(WEST, "carol");
    let at_home = net.register(WEST, "bob");
    let bob = [net.guest(EAST, WEST, "bob"), at_home];
    (net, ann, bob)
}

fn run(net: &mut Net, steps: usize) {
    for _ in 0..steps {
        net.step();
    }
}

fn texts(net: &Net, group: usize, user: UserId) -> Vec<String> {
    net.fetched(group, user).into_iter().map(|(_, _, text)| text).collect()
}

/// Ann's read mark in her conversation with bob in the west.
fn read_in_west(net: &Net, ann: UserId, bob: UserId) -> Sequence {
    let state = &net.groups[WEST].state;
    state.mark(ann, state.direct(ann, bob).expect("the entry exists")).expect("a member")
}

#[test]
fn waiting_and_new_messages_are_fetched_and_acknowledged() {
    let (mut net, ann, bob) = pair(1);
    for number in 0..600 {
        net.post(WEST, bob[1], Target::User(ann[1]), &format!("{number}"));
    }
    net.online(EAST, 0, ann[0]);
    run(&mut net, 200);
    for number in 600..620 {
        net.post(WEST, bob[1], Target::User(ann[1]), &format!("{number}"));
        run(&mut net, 5);
    }
    run(&mut net, 100);
    let expected: Vec<String> = (0..620).map(|number| number.to_string()).collect();
    assert_eq!(texts(&net, EAST, ann[0]), expected);
    assert!(
        net.fetched(EAST, ann[0])
            .iter()
            .all(|(cluster, sender, _)| (&**cluster, &**sender) == ("west", "bob"))
    );
    assert_eq!(read_in_west(&net, ann[1], bob[1]), Sequence(0), "she has not read anything");
    net.read(EAST, ann[0], true);
    run(&mut net, 100);
    assert_eq!(read_in_west(&net, ann[1], bob[1]), Sequence(620));
}

#[test]
fn unread_imports_are_not_fetched_again_and_later_reads_are_reported() {
    let (mut net, ann, bob) = pair(11);
    for number in 0..40 {
        net.post(WEST, bob[1], Target::User(ann[1]), &format!("{number}"));
    }
    net.online(EAST, 0, ann[0]);
    run(&mut net, 200);
    let sent = net.sent.len();
    // Ann moves to another server without reading anything.
    net.offline(EAST, 0, ann[0]);
    net.online(EAST, 1, ann[0]);
    run(&mut net, 200);
    let messages = |(_, route): &(usize, Route)| match &route.payload {
        Some(Payload::MessagesResponse(response)) => response.messages.len(),
        _ => 0,
    };
    assert_eq!(net.sent[sent..].iter().map(messages).sum::<usize>(), 0);
    // She reads the messages while no server in the east has a subscription for her, then comes back online.
    net.offline(EAST, 1, ann[0]);
    run(&mut net, 500);
    net.read(EAST, ann[0], true);
    run(&mut net, 50);
    assert_eq!(read_in_west(&net, ann[1], bob[1]), Sequence(0));
    net.online(EAST, 2, ann[0]);
    run(&mut net, 200);
    assert_eq!(read_in_west(&net, ann[1], bob[1]), Sequence(40));
    assert_eq!(
        (texts(&net, EAST, ann[0]).len(), net.proposed(EAST)),
        (40, 40),
        "each message is proposed once"
    );
}

#[test]
fn messages_are_fetched_once_and_in_order_despite_faults() {
    for seed in tiers::sample(0..40) {
        let (mut net, ann, bob) = pair(seed);
        net.fault_rate = Probability::percent(8);
        let (mut east, mut west) = (Vec::new(), Vec::new());
        net.online(WEST, 0, bob[1]);
        for number in 0..120_usize {
            net.post(WEST, bob[1], Target::User(ann[1]), &format!("{number}"));
            west.push(number.to_string());
            net.post(EAST, ann[0], Target::User(bob[0]), &format!("re {number}"));
            east.push(format!("re {number}"));
            // Ann moves between servers and is sometimes on two at once, while servers fail and recover.
            match number % 12 {
                0 => net.read(EAST, ann[0], false),
                1 => net.online(EAST, number % 3, ann[0]),
                5 => net.online(EAST, (number + 1) % 3, ann[0]),
                7 => net.cut(WEST, number % 2, true),
                8 => net.cut(WEST, (number + 1) % 2, false),
                9 => net.offline(EAST, (number + 2) % 3, ann[0]),
                _ => {}
            }
            run(&mut net, 1 + number % 9);
        }
        net.fault_rate = Probability::NEVER;
        net.cut(WEST, 0, false);
        net.cut(WEST, 1, false);
        net.online(EAST, 2, ann[0]);
        run(&mut net, 4000);
        net.read(EAST, ann[0], true);
        net.read(WEST, bob[1], true);
        run(&mut net, 100);
        assert_eq!(texts(&net, EAST, ann[0]), west, "seed {seed}");
        assert_eq!(texts(&net, WEST, bob[1]), east, "seed {seed}");
        for (group, user, other) in [(WEST, ann[1], bob[1]), (EAST, bob[0], ann[0])] {
            let state = &net.groups[group].state;
            let conversation = state.direct(user, other).expect("the entry exists");
            let read = state.mark(user, conversation);
            assert_eq!(read, Some(Sequence(120)), "seed {seed}: both clusters have the same read mark");
        }
    }
}

#[test]
fn two_servers_fetching_for_the_same_user_do_not_block_each_other() {
    let (mut net, ann, bob) = pair(12);
    for number in 0..5_000 {
        net.post(WEST, bob[1], Target::User(ann[1]), &format!("{number}"));
    }
    net.online(EAST, 0, ann[0]);
    run(&mut net, 30);
    net.online(EAST, 1, ann[0]);
    run(&mut net, 600);
    assert_eq!(texts(&net, EAST, ann[0]).len(), 5_000);
    net.read(EAST, ann[0], true);
    run(&mut net, 200);
    // Ann goes offline on one server, and the other server fetches the new messages.
    net.offline(EAST, 0, ann[0]);
    for number in 5_000..5_100 {
        net.post(WEST, bob[1], Target::User(ann[1]), &format!("{number}"));
    }
    run(&mut net, 300);
    assert_eq!(texts(&net, EAST, ann[0]).len(), 5_100);
    assert_eq!(read_in_west(&net, ann[1], bob[1]), Sequence(5_000));
}

/// Ann's read mark in her conversation with bob in the west, if that conversation exists.
fn read_there(net: &Net, ann: UserId, bob: UserId) -> Option<Sequence> {
    let state = &net.groups[WEST].state;
    state.mark(ann, state.direct(ann, bob)?)
}

#[test]
fn reads_during_an_outage_are_reported_after_it() {
    let (mut net, ann, bob) = pair(14);
    for number in 0..10 {
        net.post(WEST, bob[1], Target::User(ann[1]), &format!("{number}"));
    }
    net.online(EAST, 0, ann[0]);
    run(&mut net, 200);
    for (server, dead) in [(0, true), (1, true), (0, false), (1, false)] {
        net.cut(WEST, server, dead);
        if (server, dead) == (1, true) {
            run(&mut net, 50);
            net.read_upto(EAST, ann[0], 7);
        }
    }
    run(&mut net, 2000);
    assert_eq!(read_there(&net, ann[1], bob[1]), Some(Sequence(7)), "she has not read all of it");
}

#[test]
fn reads_just_before_going_offline_are_reported() {
    let (mut net, ann, bob) = pair(15);
    for number in 0..10 {
        net.post(WEST, bob[1], Target::User(ann[1]), &format!("{number}"));
    }
    net.online(EAST, 0, ann[0]);
    run(&mut net, 200);
    // Her read mark is committed only after she has gone offline.
    net.offline(EAST, 0, ann[0]);
    run(&mut net, 30);
    net.read_upto(EAST, ann[0], 10);
    run(&mut net, 50);
    assert_eq!(read_there(&net, ann[1], bob[1]), Some(Sequence(10)));
}

#[test]
fn a_new_user_with_the_name_of_a_removed_one_is_subscribed_immediately() {
    let (mut net, ann, bob) = pair(16);
    net.online(EAST, 0, ann[0]);
    run(&mut net, 200);
    net.offline(EAST, 0, ann[0]);
    net.apply(EAST, Command::Unregister { user: ann[0] });
    let other = net.register(EAST, "ann");
    let guest = net.guest(WEST, EAST, "ann");
    net.online(EAST, 0, other);
    run(&mut net, 1000);
    net.post(WEST, bob[1], Target::User(guest), "hello");
    run(&mut net, 100);
    assert_eq!(texts(&net, EAST, other), ["hello"]);
}

#[test]
fn deleted_groups_with_messages_in_flight_do_not_block_others() {
    let (mut net, ann, bob) = pair(13);
    net.online(EAST, 0, ann[0]);
    run(&mut net, 50);
    for _ in 0..6 {
        net.apply(WEST, Command::CreateGroup { by: bob[1], name: "friends".to_owned() });
        let group = net.groups[WEST].state.find_group("friends").expect("the entry exists");
        net.apply(WEST, Command::AddMember { group, by: bob[1], user: ann[1] });
        for number in 0..IN_FLIGHT_MAX / 4 {
            net.post(WEST, bob[1], Target::Group(group), &format!("{number}"));
        }
        run(&mut net, 2);
        net.apply(WEST, Command::DeleteGroup { group, by: bob[1] });
    }
    net.post(WEST, bob[1], Target::User(ann[1]), "to her alone");
    run(&mut net, 4000);
    assert_eq!(texts(&net, EAST, ann[0]).last().map(String::as_str), Some("to her alone"));
}

#[test]
fn the_source_cluster_marks_messages_as_read_only_after_the_user_reads_them() {
    for seed in 0..20 {
        let (mut net, ann, bob) = pair(seed);
        net.fault_rate = Probability::percent(20);
        net.online(EAST, 0, ann[0]);
        for number in 0..50 {
            net.post(WEST, bob[1], Target::User(ann[1]), &format!("{number}"));
            for _ in 0..10 {
                net.step();
                let state = &net.groups[EAST].state;
                let here = state.foreign(ann[0], "west", "bob", false);
                let here = here.and_then(|here| state.mark(ann[0], here)).unwrap_or_default();
                let there = read_in_west(&net, ann[1], bob[1]);
                assert!(
                    there <= here,
                    "seed {seed}: the read mark is {there:?} in the source cluster, but {here:?} locally"
                );
            }
            net.read(EAST, ann[0], false);
        }
    }
}

#[test]
fn group_messages_are_fetched_for_each_member_except_the_sender() {
    let (mut net, ann, bob) = pair(3);
    net.apply(WEST, Command::CreateGroup { by: bob[1], name: "friends".to_owned() });
    let group = net.groups[WEST].state.find_group("friends").expect("the entry exists");
    let outcome = net.apply(WEST, Command::AddMember { group, by: bob[1], user: ann[1] });
    let joined = Effect::Group { group, change: GroupChange::Joined(ann[1]) };
    assert!(matches!(outcome, Outcome::Done(effects) if effects.contains(&joined)));
    net.online(EAST, 1, ann[0]);
    net.online(EAST, 1, bob[0]);
    run(&mut net, 50);
    net.post(WEST, bob[1], Target::Group(group), "from bob");
    net.post(WEST, ann[1], Target::Group(group), "from ann");
    run(&mut net, 100);
    let of = |sender: &str| ("west".to_owned(), sender.to_owned(), format!("from {sender}"));
    assert_eq!(net.fetched(EAST, ann[0]), [of("bob")]);
    assert_eq!(net.fetched(EAST, bob[0]), [of("ann")]);
}

#[test]
fn fetched_messages_are_not_forwarded() {
    let mut net = Net::new(4, &[("east", 1), ("west", 1), ("north", 1)]);
    let (ann, bob) = (net.everywhere("ann"), net.everywhere("bob"));
    let users: Vec<[UserId; 2]> = ann.into_iter().zip(bob).map(Into::into).collect();
    // She is online everywhere, so each cluster fetches her messages from both of the others.
    for (group, [ann, _]) in users.iter().enumerate() {
        net.online(group, 0, *ann);
    }
    run(&mut net, 100);
    net.post(EAST, users[EAST][1], Target::User(users[EAST][0]), "hello");
    run(&mut net, 500);
    let hello = ("east".to_owned(), "bob".to_owned(), "hello".to_owned());
    assert_eq!(net.fetched(EAST, users[EAST][0]), []);
    assert_eq!(net.fetched(WEST, users[WEST][0]), std::slice::from_ref(&hello));
    assert_eq!(net.fetched(2, users[2][0]), [hello]);
    let sent_messages = net.sent.iter().filter(|(_, route)| match &route.payload {
        Some(Payload::MessagesResponse(response)) => !response.messages.is_empty(),
        _ => false,
    });
    assert!(sent_messages.clone().count() >= 2);
    assert!(
        sent_messages.clone().all(|(server, _)| *server == 0),
        "only the source cluster sends the message"
    );
}

#[test]
fn a_subscription_to_an_unknown_user_is_retried() {
    let mut net = Net::new(5, &[("east", 1), ("west", 1)]);
    let ann = net.register(EAST, "ann");
    net.online(EAST, 0, ann);
    run(&mut net, 100);
    let (there, bob) = (net.guest(WEST, EAST, "ann"), net.register(WEST, "bob"));
    net.post(WEST, bob, Target::User(there), "hello");
    run(&mut net, 2000);
    assert_eq!(texts(&net, EAST, ann), ["hello"]);
}

#[test]
fn a_subscription_continues_when_a_deleted_guest_returns() {
    let (mut net, ann, bob) = pair(9);
    net.online(EAST, 0, ann[0]);
    run(&mut net, 50);
    net.apply(WEST, Command::Unregister { user: ann[1] });
    let other = net.guest(WEST, EAST, "ann");
    assert_ne!(other, ann[1]);
    net.post(WEST, bob[1], Target::User(other), "hello");
    run(&mut net, 2000);
    assert_eq!(texts(&net, EAST, ann[0]), ["hello"]);
}

#[test]
fn a_recreated_cluster_with_the_same_tag_is_a_different_cluster() {
    let (mut net, ann, bob) = pair(10);
    net.post(WEST, bob[1], Target::User(ann[1]), "1");
    net.post(WEST, bob[1], Target::User(ann[1]), "2");
    net.online(EAST, 0, ann[0]);
    run(&mut net, 300);
    assert_eq!(texts(&net, EAST, ann[0]), ["1", "2"]);
    net.recreate(WEST, [9; 32]);
    let (ann_again, bob_again) = (net.guest(WEST, EAST, "ann"), net.register(WEST, "bob"));
    run(&mut net, 3000);
    net.post(WEST, bob_again, Target::User(ann_again), "of the new one");
    run(&mut net, 3000);
    assert_eq!(texts(&net, EAST, ann[0]), ["1", "2", "of the new one"]);
}

#[test]
fn a_cluster_that_is_down_delays_nobody() {
    let mut net = Net::new(6, &[("east", 1), ("west", 1), ("north", 1)]);
    let ann = net.everywhere("ann");
    let bob = net.register(2, "bob");
    net.cut(WEST, 0, true);
    net.post(2, bob, Target::User(ann[2]), "hello");
    net.online(EAST, 0, ann[EAST]);
    run(&mut net, 30);
    assert_eq!(texts(&net, EAST, ann[EAST]), ["hello"]);
    assert_eq!(net.counter(EAST, 0, "clusters_up"), 1);
    net.cut(WEST, 0, false);
    run(&mut net, 4000);
    assert_eq!(net.counter(EAST, 0, "clusters_up"), 2);
}

#[test]
fn fetching_waits_while_the_inbox_is_full() {
    let (mut net, ann, bob) = pair(7);
    let limits = super::super::Limits { unread_max: 10, ..super::super::Limits::default() };
    net.apply(EAST, Command::Limits { limits });
    net.online(EAST, 0, ann[0]);
    for number in 0..12 {
        net.post(WEST, bob[1], Target::User(ann[1]), &format!("{number}"));
    }
    run(&mut net, 300);
    // A batch is imported whole as long as the inbox has room for one message, so the limit of 10 may be
    // exceeded.
    let taken = texts(&net, EAST, ann[0]).len();
    assert!((10..=12).contains(&taken), "{taken}");
    for number in 12..25 {
        net.post(WEST, bob[1], Target::User(ann[1]), &format!("{number}"));
    }
    run(&mut net, 1500);
    assert_eq!(texts(&net, EAST, ann[0]).len(), taken, "there is no room");
    for _ in 0..3 {
        let state = &net.groups[EAST].state;
        let unread = state.unread(ann[0]).map(|(conversation, _)| Place {
            conversation,
            sequence: state.conversation(conversation).expect("the entry exists").last(),
        });
        let marks = unread.map(|place| (ann[0], place)).collect();
        net.apply(EAST, Command::Read { marks });
        run(&mut net, 1500);
    }
    let expected: Vec<String> = (0..25).map(|number| number.to_string()).collect();
    assert_eq!(texts(&net, EAST, ann[0]), expected);
}

#[test]
fn an_idle_connection_is_closed() {
    let (mut net, ann, _) = pair(8);
    net.online(EAST, 0, ann[0]);
    run(&mut net, 50);
    assert_eq!(net.counter(EAST, 0, "clusters_up"), 1);
    net.offline(EAST, 0, ann[0]);
    run(&mut net, 5000);
    assert_eq!(net.counter(EAST, 0, "clusters_up"), 0);
    assert_eq!(net.counter(WEST, 0, "clusters_served") + net.counter(WEST, 1, "clusters_served"), 0);
    net.online(EAST, 0, ann[0]);
    run(&mut net, 50);
    assert_eq!(net.counter(EAST, 0, "clusters_up"), 1);
}

/// Sets up two clusters in which ann has deleted her account in the east, and someone else has registered her
/// name. She is still a guest in the west. Returns the network and the ids of the new user and the guest.
fn name_with_new_owner() -> (Net, UserId, UserId) {
    let mut net = Net::new(1, &[("east", 1), ("west", 1)]);
    let user = net.everywhere("ann")[EAST];
    net.apply(EAST, Command::Unregister { user });
    let (heir, guest) = (net.register(EAST, "ann"), net.groups[WEST].state.find_user("ann"));
    (net, heir, guest.expect("a guest"))
}

#[test]
fn the_next_owner_of_a_name_replaces_the_guest_and_fetches_only_their_own_messages() {
    let (mut net, heir, guest) = name_with_new_owner();
    let bob = net.register(WEST, "bob");
    net.post(WEST, bob, Target::User(guest), "for the first ann");
    net.online(EAST, 0, heir);
    run(&mut net, 200);
    let ann = net.groups[WEST].state.find_user("ann").expect("a guest");
    net.post(WEST, bob, Target::User(ann), "for the second ann");
    run(&mut net, 8000);
    assert_eq!(texts(&net, EAST, heir), ["for the second ann"]);
}

#[test]
fn a_deleted_guest_does_not_fetch_the_messages_of_the_next_owner_of_the_name() {
    let (mut net, heir, guest) = name_with_new_owner();
    let bob = net.register(EAST, "bob");
    net.post(EAST, bob, Target::User(heir), "for the second ann");
    net.online(WEST, 0, guest);
    run(&mut net, 200);
    assert_eq!(texts(&net, WEST, guest), [""; 0]);
    assert_eq!(net.groups[EAST].state.find_user("ann"), Some(heir));
}

/// Checks that the east's `ann` fetches nothing of what the west's user of that name gets.
fn assert_separate(mut net: Net, ann: UserId) {
    let namesake = net.groups[WEST].state.find_user("ann").expect("a user");
    let bob = net.register(WEST, "bob");
    net.post(WEST, bob, Target::User(namesake), "for the other ann");
    net.online(EAST, 0, ann);
    run(&mut net, 200);
    assert_eq!(texts(&net, EAST, ann), [""; 0]);
    assert_eq!(net.groups[WEST].state.find_user("ann"), Some(namesake));
}

#[test]
fn an_equal_name_gives_no_access_to_the_messages_of_another_account() {
    // The other ann is at home in the west, or a guest from the north.
    for home in [WEST, 2] {
        for hash in ["hash", ""] {
            let mut net = Net::new(1, &[("east", 1), ("west", 1), ("north", 1)]);
            net.register(home, "ann");
            if home != WEST {
                net.guest(WEST, home, "ann");
            }
            net.apply(EAST, Command::Register { name: "ann".to_owned(), email: None, hash: hash.to_owned() });
            let ann = net.groups[EAST].state.find_user("ann").expect("registered");
            assert_separate(net, ann);
        }
    }
}

#[test]
fn a_user_of_a_recreated_cluster_does_not_fetch_the_messages_of_its_former_user() {
    let mut net = Net::new(1, &[("east", 1), ("west", 1)]);
    net.everywhere("ann");
    net.recreate(EAST, [9; 32]);
    let ann = net.register(EAST, "ann");
    assert_separate(net, ann);
}

#[test]
fn copies_of_one_cluster_do_not_fetch_from_each_other() {
    let mut net = Net::new(1, &[("east", 1), ("west", 1)]);
    let [ann, _] = [EAST, WEST].map(|group| {
        net.recreate(group, [9; 32]);
        net.register(group, "ann")
    });
    assert_separate(net, ann);
}

#[test]
fn a_name_without_a_password_is_the_same_user_everywhere() {
    let mut net = Net::new(1, &[("east", 1), ("west", 1)]);
    let [here, there] = [EAST, WEST].map(|group| {
        net.apply(group, Command::Register { name: "ann".to_owned(), email: None, hash: String::new() });
        net.groups[group].state.find_user("ann").expect("registered")
    });
    let bob = net.register(WEST, "bob");
    net.post(WEST, bob, Target::User(there), "hello");
    net.online(EAST, 0, here);
    run(&mut net, 200);
    assert_eq!(texts(&net, EAST, here), ["hello"]);
}
