use super::*;

#[test]
fn daemons_find_each_other_through_a_seed() {
    let mut net = Net::new(9);
    net.run(2);
    for number in 1..=9 {
        assert_eq!(net.reachable(number), names(&[1, 2, 3, 4, 5, 6, 7, 8, 9]), "m{number}");
    }
}

#[test]
fn a_dead_daemon_times_out_everywhere_and_can_rejoin() {
    let mut net = Net::new(5);
    net.run(10);
    net.sim.partition(|host| host == 5);
    net.run(36);
    for number in 1..=4 {
        let changes = net.changes(number);
        let last = [("m5", Change::Quarantine), ("m5", Change::Unreachable)];
        assert_eq!(changes[changes.len() - 2..], last, "m{number}");
    }
    net.sim.heal();
    net.run(10);
    for number in 1..=5 {
        assert_eq!(net.reachable(number).len(), 5, "m{number}");
    }
}

#[test]
fn a_partition_heals_after_both_sides_have_dropped_each_other() {
    let mut net = Net::new(4);
    net.run(10);
    // Each side of the partition contains a seed (a host that the others are configured to join through).
    net.sim.partition(|host| [1, 3].contains(&host));
    net.run(250);
    assert_eq!((net.reachable(1), net.reachable(2)), (names(&[1, 3]), names(&[2, 4])));
    assert!(net.changes(1).contains(&("m2", Change::Out)));
    net.sim.heal();
    net.run(40);
    for number in 1..=4 {
        assert_eq!(net.reachable(number), names(&[1, 2, 3, 4]));
    }
}

#[test]
fn a_message_reaches_the_subscribers_of_all_daemons_in_spite_of_loss() {
    let (mut net, mut programs) = with_subscribers();
    assert_eq!(net.host(1).subscriptions(after(15)).len(), 4);
    net.sim.loss = Probability::percent(30);
    net.send(&mut programs[0], published("deployed", "1"));
    let mut received = [0; 4];
    for _ in 0..18 {
        for (program, received) in programs.iter_mut().zip(&mut received) {
            // The message is retransmitted until it is acknowledged, so it may arrive again in a later round.
            // Therefore keep the highest count of any round instead of summing the counts.
            *received = (*received).max(net.take_published(program).len());
            let digest = program.digest();
            net.send(program, digest);
        }
        net.run(2);
    }
    assert_eq!(received, [0, 1, 1, 1]);
}

#[test]
fn a_daemon_that_leaves_is_removed_immediately() {
    let mut net = Net::new(3);
    net.run(5);
    let now = net.sim.now;
    net.host(3).leave(now);
    net.collect(3);
    net.sim.kill(3);
    net.run(1);
    assert_eq!(net.changes(1).last(), Some(&("m3", Change::Out)));
    assert_eq!(net.reachable(2), names(&[1, 2]));
}

#[test]
fn a_daemon_that_restarts_under_another_name_replaces_its_old_entry() {
    let mut net = Net::new(3);
    net.run(5);
    let renamed = Settings { member_name: "new".to_owned(), ..settings(3) };
    net.sim.start(3, Overlay::new(net.sim.now, renamed, Protocol::Gossiperl, host(9)));
    net.run(5);
    assert_eq!(net.reachable(1), ["m1", "m2", "new"]);
    assert!(net.changes(1).contains(&("m3", Change::Out)));
}

#[test]
fn daemons_find_each_other_by_multicast_without_seeds() {
    let mut net = Net::new(0);
    for number in 1..=4 {
        let group = json!({"ip": "239.1.2.3", "local_iface_address": "0.0.0.0"});
        let properties = json!({
            "member_name": format!("m{number}"), "port": PORT, "multicast": group, "symmetric_key": KEY,
        });
        let settings = Settings::read("test", "", properties.as_object().unwrap()).unwrap();
        let overlay = Overlay::new(net.sim.now, settings, Protocol::Gossiperl, host(number as u64));
        net.sim.start(number, overlay);
    }
    net.run(5);
    assert_eq!(net.reachable(1), names(&[1, 2, 3, 4]));
    let now = net.sim.now;
    let addresses: Vec<_> = net.host(1).members(now).iter().map(|member| member.address.ip()).collect();
    assert_eq!(addresses[1..], [ip(2), ip(3), ip(4)]);
}

fn names(numbers: &[u8]) -> Vec<String> {
    numbers.iter().map(|number| format!("m{number}")).collect()
}
