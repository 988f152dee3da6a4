//! Measures message delivery to users in other clusters.

use std::time::{Duration, Instant};

use ovid_testbed::bench::log::cluster::Cluster;

use super::log::post;
use super::pool::{ClientPool, Received, accepted, acknowledge, all_is_read, conversations_request, pushed};
use super::{Options, numbered};

/// Durations in seconds, measured from the first send.
#[derive(Debug)]
pub(super) struct ClusterTimes {
    pub(super) received: f64,
    /// The time until the sender's cluster knows that all messages were read.
    pub(super) acknowledged: f64,
}

/// Sends messages from a client of the first cluster to one user on each of the others.
pub(super) fn measure(clusters: &[Cluster], options: &Options) -> anyhow::Result<ClusterTimes> {
    let (home, abroad) = clusters.split_first().expect("there is at least one cluster");
    let users: Vec<String> = (1..=abroad.len()).map(|place| format!("traveller-{place}")).collect();
    // Each user is registered in the sender's cluster, but stays connected only to a remote one, as a guest.
    let mut homes = ClientPool::new()?;
    for user in &users {
        homes.add_client(home, 0, user)?;
    }
    drop(homes);
    let mut pool = ClientPool::new()?;
    for (cluster, user) in abroad.iter().zip(&users) {
        pool.add_client(cluster, 0, user)?;
    }
    let sender = pool.add_client(home, 0, "at-home")?;
    let all = options.cluster_messages * users.len() as u64;
    let mut received = vec![0_u64; users.len()];
    let (mut posted, mut answered) = (0_u64, 0_u64);
    let text = |number: u64| numbered(number, options.bytes);
    let begin = Instant::now();
    while answered < all || received.iter().any(|count| *count < options.cluster_messages) {
        while posted < all && posted - answered < options.in_flight as u64 {
            let user = &users[usize::try_from(posted % users.len() as u64)?];
            posted += 1;
            post(&mut pool.clients[sender].out, posted, "at-home", user, &text(posted));
        }
        pool.turn(Duration::from_secs(1), &mut |Received { place, route, out }| {
            if place == sender {
                answered += u64::from(accepted(route)?.is_some());
                return Ok(());
            }
            for message in pushed(route) {
                let expected = received[place] * users.len() as u64 + place as u64 + 1;
                anyhow::ensure!(
                    message.payload == text(expected),
                    "message {} to {} arrived out of order",
                    received[place] + 1,
                    users[place]
                );
                received[place] += 1;
            }
            acknowledge(pushed(route), out);
            Ok(())
        })?;
    }
    let received_s = begin.elapsed().as_secs_f64();
    for user in &users {
        let place = pool.add_client(home, 0, user)?;
        pool.ask_until(place, &conversations_request(), &mut all_is_read)?;
    }
    Ok(ClusterTimes { received: received_s, acknowledged: begin.elapsed().as_secs_f64() })
}
