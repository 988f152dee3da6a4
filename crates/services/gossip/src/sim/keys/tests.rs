mod operations;

use ovid_sim::{run_service, tiers};

use super::*;

fn plan(servers: u32, steps: u64, faults: &[Fault]) -> Plan {
    Plan { servers, steps, faults: faults.iter().copied().collect(), ..KeysScenario.default_plan() }
}

/// Asserts that `checker` fails for at least one of a few seeds when `tamper` modifies the clients' requests.
fn assert_caught(checker: &'static str, plan: &Plan, tamper: fn(HttpRequest) -> HttpRequest) {
    let is_caught = (1..=5).any(|seed| {
        let plan = Plan { seed, ..plan.clone() };
        let mut cluster = Cluster { only: Some(checker), ..Cluster::new(&plan, tamper) };
        run_service(&mut cluster, &plan, None).violation.is_some_and(|found| found.checker == checker)
    });
    assert!(is_caught, "{checker} has noticed nothing");
}

#[test]
fn keys_and_locks_survive_all_faults() {
    let mut totals = [0; 6];
    for seed in tiers::sample(1..=3) {
        let plan = Plan { seed, ..KeysScenario.default_plan() };
        let mut cluster = Cluster::new(&plan, |request| request);
        assert_eq!(run_service(&mut cluster, &plan, None).violation, None, "seed {seed}");
        let clients::Counts { answered, refused, unknown, acquired, expired } =
            cluster.traffic.borrow().clients.counts;
        let counts = [answered, refused, unknown, acquired, expired, cluster.changes];
        totals.iter_mut().zip(counts).for_each(|(total, count)| *total += count);
    }
    assert!(
        !tiers::has_all_seeds() || !totals.contains(&0),
        "the runs must cover every kind of outcome: {totals:?}"
    );
}

#[test]
fn a_partition_cuts_the_links_between_daemons() {
    let plan = plan(4, 0, &[]);
    let (mut world, mut cluster) = (World::new(Settings::of(&plan)), Cluster::new(&plan, |request| request));
    cluster.build(&mut world, &plan);
    let put = |world: &mut World<Host>, peer| {
        world.run_until(world.now() + Duration::from_secs(5));
        world.fetch(Peer(peer), HTTP, HttpRequest::new("PUT", "/v1/kv/a")).map(|response| response.status)
    };
    assert_eq!(put(&mut world, 3), Some(200));
    world.partition(&[Peer(0), Peer(3)], &[Peer(1), Peer(2)]);
    assert_eq!([3, 1].map(|peer| put(&mut world, peer)), [Some(500), Some(200)]);
}

#[test]
fn a_write_that_a_full_disk_rejects_has_an_unknown_outcome() {
    let plan = plan(1, 0, &[]);
    let mut world = World::new(Settings::of(&plan));
    Cluster::new(&plan, |request| request).build(&mut world, &plan);
    world.set_disk_full(Peer(0), true);
    world.run_until(world.now() + Duration::from_secs(2));
    let response = world.fetch(Peer(0), HTTP, HttpRequest::new("PUT", "/v1/kv/a")).unwrap();
    assert!(
        response.status == 507 && response.body.starts_with(b"the command may or may not"),
        "{response:?}"
    );
}

#[test]
fn a_founder_that_was_cut_off_forms_no_second_group_with_spare_candidates() {
    let plan = plan(6, 0, &[]);
    let (mut world, mut cluster) = (World::new(Settings::of(&plan)), Cluster::new(&plan, |request| request));
    (cluster.candidates, cluster.contacts) = (6, vec![Peer(1), Peer(2)]);
    cluster.build(&mut world, &plan);
    let run_until = |world: &mut World<Host>, peer, holds: fn(Status) -> bool| {
        let limit = world.now() + Duration::from_secs(60);
        while !world.agent(Peer(peer)).and_then(Host::status).is_some_and(holds) {
            assert!(world.step(limit), "host{peer} has not got there");
        }
    };
    run_until(&mut world, 0, |status| !status.is_fresh);
    let cuts = world.partition(&[Peer(0)], &[1, 2, 3, 4, 5].map(Peer));
    run_until(&mut world, 1, |status| status.is_ready);
    world.run_until(world.now() + Duration::from_secs(2));
    world.partition(&[0, 4, 5].map(Peer), &[1, 2, 3].map(Peer));
    for cut in cuts {
        world.heal(cut);
    }
    world.run_until(world.now() + Duration::from_secs(40));
    let has_state = |peer| world.agent(peer).and_then(Host::status).is_some_and(|status| status.has_state);
    assert_eq!(world.peers().filter(|peer| has_state(*peer)).collect::<Vec<_>>(), [1, 2, 3].map(Peer));
}

#[test]
fn a_voter_that_has_lost_its_log_id_learns_it_after_an_election() {
    let plan = plan(3, 0, &[]);
    let (mut world, mut cluster) = (World::new(Settings::of(&plan)), Cluster::new(&plan, |request| request));
    cluster.build(&mut world, &plan);
    world.run_until(world.now() + Duration::from_secs(5));
    let log = leader(&world).unwrap().log;
    world.peers().for_each(|peer| world.crash(peer));
    assert!(world.damage(Peer(0), Damage::State));
    let cuts = world.partition(&[Peer(1)], &[Peer(2)]);
    for peer in world.peers() {
        world.restart(peer, cluster.make(peer, world.seed_for(peer)));
    }
    world.run_until(world.now() + Duration::from_secs(5));
    for cut in cuts {
        world.heal(cut);
    }
    world.run_until(world.now() + Duration::from_secs(15));
    let status = world.agent(Peer(0)).and_then(Host::status).unwrap();
    assert_eq!((status.log, status.is_ready), (log, true));
}

#[test]
fn a_session_without_checks_keeps_its_ttl_if_a_new_leader_has_never_seen_its_node() {
    let plan = plan(2, 0, &[]);
    let (mut world, mut cluster) = (World::new(Settings::of(&plan)), Cluster::new(&plan, |request| request));
    cluster.build(&mut world, &plan);
    world.run_until(world.now() + Duration::from_secs(5));
    let create = HttpRequest::new("PUT", "/v1/session/create").with_body(r#"{"TTL": "30s", "Checks": []}"#);
    assert_eq!(world.fetch(Peer(1), HTTP, create).unwrap().status, 200);
    world.peers().for_each(|peer| world.crash(peer));
    world.restart(Peer(0), cluster.make(Peer(0), 1));
    let sessions_after = |seconds| {
        world.run_until(world.now() + Duration::from_secs(seconds));
        let list = world.fetch(Peer(0), HTTP, HttpRequest::new("GET", "/v1/session/list")).unwrap();
        list.read::<Vec<serde_json::Value>>().unwrap().len()
    };
    assert_eq!([25, 45].map(sessions_after), [1, 0]);
}

#[test]
fn stale_reads_are_not_linearizable() {
    assert_caught("linearizable", &plan(3, 300, &[Fault::Partition]), |mut request| {
        request.query += "&stale";
        request
    });
}

#[test]
fn a_refused_write_that_takes_effect_is_not_linearizable() {
    use clients::{Action, Clients, Reply};
    use ovid_agent::time::Time;
    let check = |error: &str| {
        let mut clients = Clients::new(Duration::ZERO);
        let read = r#"[{"Key": "0/0", "Value": "MQ=="}]"#;
        for (op, status, body) in [(model::Op::Put(0), 500, error), (model::Op::Get(0), 200, read)] {
            let (call, _) = clients.start(Time::ZERO, Action::Key(0, op));
            clients.finish(Time::ZERO, &call, &Reply::Response { status, body: body.to_owned() });
        }
        clients.check_linearizable(true).is_ok()
    };
    assert_eq!(["it may or may not be applied", "nothing was changed"].map(check), [true, false]);
}

#[test]
fn a_lock_that_is_always_granted_violates_exclusion() {
    assert_caught("exclusion", &plan(1, 100, &[]), |mut request| {
        request.query = request.query.replace("acquire", "ignored");
        request
    });
}

#[test]
fn a_renewal_that_is_only_acknowledged_violates_the_ttl() {
    assert_caught("ttl", &plan(1, 400, &[]), |request| {
        match request.path.strip_prefix("/v1/session/renew/") {
            Some(_) => HttpRequest::new("GET", "/v1/session/list"),
            None => request,
        }
    });
}

#[test]
fn a_blocking_query_that_misses_a_change_is_caught() {
    let deaf = |mut request: HttpRequest| {
        request.query = request.query.replace("index=", "index=99");
        request
    };
    let plan = plan(1, 0, &[]);
    let violation = run_service(&mut Cluster::new(&plan, deaf), &plan, None).violation;
    assert_eq!(violation.map(|found| found.checker), Some("wakeup"));
}

#[test]
fn a_request_that_never_ends_is_caught() {
    assert_caught("answered", &plan(1, 0, &[]), |_| HttpRequest::new("GET", "/v1/kv/a?index=99&wait=10m"));
}

#[test]
fn a_second_log_is_caught() {
    let plan = plan(2, 20, &[]);
    let mut cluster = Cluster::new(&plan, |request| request);
    (cluster.candidates, cluster.contacts, cluster.only) = (2, Vec::new(), Some("one-log"));
    assert_eq!(run_service(&mut cluster, &plan, None).violation.map(|found| found.checker), Some("one-log"));
}
