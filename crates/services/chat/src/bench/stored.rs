//! Fills a cluster with messages to offline users, so that its memory use can be measured.

use std::time::Duration;

use ovid_testbed::bench::log::cluster::Cluster;

use super::Options;
use super::log::post;
use super::pool::{ClientPool, Received, accepted};

/// The number of recipients.
const USERS: u64 = 1_000;

/// Stores the requested number of messages.
pub(super) fn fill(cluster: &Cluster, options: &Options) -> anyhow::Result<()> {
    let mut absent = ClientPool::new()?;
    for user in 0..USERS {
        absent.add_client(cluster, 0, &name(user))?;
    }
    drop(absent);
    let mut pool = ClientPool::new()?;
    let sender = pool.add_client(cluster, 0, "writer")?;
    let text = "x".repeat(options.bytes);
    let (mut posted, mut answered) = (0, 0);
    while answered < options.stored {
        while posted < options.stored && posted - answered < options.in_flight as u64 {
            posted += 1;
            post(&mut pool.clients[sender].out, posted, "writer", &name(posted % USERS), &text);
        }
        pool.turn(Duration::from_secs(1), &mut |Received { route, .. }| {
            answered += u64::from(accepted(route)?.is_some());
            Ok(())
        })?;
    }
    Ok(())
}

fn name(user: u64) -> String {
    format!("absent-{user}")
}
