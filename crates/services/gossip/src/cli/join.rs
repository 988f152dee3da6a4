//! `ovid gossip join`. The daemon responds before it has joined, and keeps retrying each contact (an address
//! to join through) in the background. The command therefore polls the member list to learn whether the join
//! has succeeded.

use std::net::SocketAddr;
use std::process::ExitCode;
use std::time::Duration;

use bytes::Bytes;
use clap::Args;
use ovid_agent::grid::hosts;
use ovid_agent::text::print_note;
use ovid_server::cli::names::{is_local_address, resolve_host};
use serde::Deserialize;
use serde_json::Value;

use super::client::{DaemonArgs, Target};
use super::commands::{print, wait};

#[derive(Debug, Args)]
pub struct JoinArgs {
    #[command(flatten)]
    daemon: DaemonArgs,
    /// Members to join through: `host` or `host:port`
    #[arg(required = true)]
    contacts: Vec<String>,
    /// How long to wait for the contacts, in milliseconds
    #[arg(long, value_name = "MS", default_value_t = 10_000)]
    timeout_ms: u32,
}

#[derive(Debug, Deserialize)]
struct Member {
    name: String,
    address: String,
    state: String,
}

pub(super) fn run(args: &JoinArgs) -> anyhow::Result<ExitCode> {
    let description: Value = args.daemon.get(Target::new(&["v1", "agent", "self"]))?;
    let is_own = |member: &Member| description["Config"]["NodeName"] == *member.name;
    let members = || args.daemon.get::<Vec<Member>>(Target::new(&["api", "members"]));
    let is_peer = |member: &Member| !is_own(member) && member.state == "alive";
    let before = members()?;
    let own = before.iter().find(|member| is_own(member));
    let own_port = own.and_then(|own| hosts::socket_of(&own.address)).map_or(0, |own| own.port());
    let mut missing = Vec::new();
    for contact in &args.contacts {
        args.daemon.send("POST", Target::new(&["api", "join", contact]), Bytes::new())?;
        let addresses = resolve(contact, own_port);
        // Skip this daemon's own address, which is in the list if all hosts use the same contacts.
        if !own.is_some_and(|own| own.is_at(&addresses)) {
            missing.push((contact.as_str(), addresses));
        }
    }
    if missing.is_empty() {
        print_note("ovid: the only contact is this daemon itself: pass the address of another member");
        return Ok(ExitCode::FAILURE);
    }
    let (wanted, mut peers) = (missing.len(), Vec::new());
    for _ in 0..=args.timeout_ms / POLL_INTERVAL_MS {
        wait(Duration::from_millis(POLL_INTERVAL_MS.into()));
        peers = members()?.into_iter().filter(is_peer).collect();
        missing.retain(|(_, addresses)| !peers.iter().any(|peer| peer.is_at(addresses)));
        if missing.is_empty() {
            break;
        }
    }
    // The join also counts as successful if the daemon was alone and now has peers. A contact behind NAT, for
    // example, advertises a different address from the one on the command line.
    let has_joined = missing.len() < wanted || (!peers.is_empty() && !before.iter().any(is_peer));
    for (contact, _) in missing {
        print_note(&format!(
            "ovid: no live member has the address {contact}; the daemon keeps trying it. Check that a daemon \
             runs there with the same key, and that UDP and TCP can reach its port"
        ));
    }
    if !has_joined {
        return Ok(ExitCode::FAILURE);
    }
    print(&format!("joined; {} members are alive\n", peers.len() + 1)).map(|()| ExitCode::SUCCESS)
}

impl Member {
    /// Whether the member listens at one of `addresses`. A loopback address stands for any address of this
    /// machine.
    fn is_at(&self, addresses: &[SocketAddr]) -> bool {
        let is_same = |own: SocketAddr, other: SocketAddr| {
            let is_here = other.ip().is_loopback() && !own.ip().is_loopback() && is_local_address(own.ip());
            own == other || (own.port() == other.port() && is_here)
        };
        resolve(&self.address, 0).into_iter().any(|own| addresses.iter().any(|other| is_same(own, *other)))
    }
}

/// The addresses of `host` or `host:port`; none if the name cannot be resolved.
fn resolve(text: &str, default_port: u16) -> Vec<SocketAddr> {
    let bare = || Some(SocketAddr::new(hosts::address_of(text.trim_matches(['[', ']']))?, default_port));
    let Some(address) = hosts::socket_of(text).or_else(bare) else { return Vec::new() };
    resolve_host(address.ip()).into_iter().map(|ip| SocketAddr::new(ip, address.port())).collect()
}

const POLL_INTERVAL_MS: u32 = 100;
