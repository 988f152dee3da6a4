//! `ovid gossip`: runs a gossip daemon, or sends commands to a running daemon.

pub mod bench;
pub mod chaos;
mod client;
mod commands;
mod join;
mod kv;
mod monitor;
mod serve;
mod services;
pub mod sim;
mod tags;
mod voters;

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::process::ExitCode;

use clap::Subcommand;
use ovid_agent::Registry;

/// The first of the daemon's two default HTTP addresses. The daemon skips it if the port is taken, as it
/// often is by other programs such as `ovid herd`.
const HTTP: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 8080);
/// The second default HTTP address, where Consul clients look for their agent.
const HTTP_CONSUL: SocketAddr = SocketAddr::new(HTTP.ip(), 8500);

#[derive(Debug, Subcommand)]
#[command(defer = true)]
pub enum GossipCommand {
    /// Run the gossip daemon on this host
    ///
    /// The first daemon starts the cluster, and prints the command with which other hosts join.
    #[command(alias = "agent")]
    Serve(Box<serve::ServeArgs>),
    /// List the members of the cluster
    Members(commands::MembersArgs),
    /// List the services of all members with their health
    Services(commands::ServicesArgs),
    /// Register services from a file with the local daemon; they persist across restarts
    Register(commands::RegisterArgs),
    /// Remove a service from the local daemon
    Deregister(commands::DeregisterArgs),
    /// Check configuration files without starting a daemon, and list the settings that would be ignored
    Validate(services::ValidateArgs),
    /// Make the local daemon read its configuration files again, as SIGHUP does
    Reload(commands::ReloadArgs),
    /// Show or change the local member's tags; changes persist across restarts
    Tags(tags::TagsArgs),
    /// Compute a value from a tag of all live members; the exit status is 1 if there is no value
    Aggregate(tags::AggregateArgs),
    /// Read and write the cluster's keys, or back them up; this needs daemons with --voters
    #[command(subcommand)]
    Kv(kv::KvCommand),
    /// List the voters and their leader, or change them
    #[command(subcommand)]
    Voters(voters::VotersCommand),
    /// Publish an event, which is delivered once to each member
    Event(commands::EventArgs),
    /// Send a query to the members and print their responses; the exit status is 1 if it reaches nobody
    Query(commands::QueryArgs),
    /// Stream cluster changes until Ctrl-C
    Monitor(monitor::MonitorArgs),
    /// List, rotate or remove the cluster's encryption keys
    #[command(subcommand)]
    Keys(commands::KeysCommand),
    /// Join through additional members; the exit status is 1 if none of them responds
    Join(join::JoinArgs),
    /// Gracefully leave all clusters and stop the daemon
    Leave(commands::LeaveArgs),
    /// Remove a failed member that will not come back
    ForceLeave(commands::ForceLeaveArgs),
}

pub fn run(command: &GossipCommand, registry: &Registry) -> anyhow::Result<ExitCode> {
    match command {
        GossipCommand::Serve(args) => return serve::run(args, registry),
        GossipCommand::Members(args) => commands::members(args)?,
        GossipCommand::Services(args) => commands::services(args)?,
        GossipCommand::Register(args) => commands::register(args)?,
        GossipCommand::Deregister(args) => commands::deregister(args)?,
        GossipCommand::Validate(args) => services::validate(args)?,
        GossipCommand::Reload(args) => commands::reload(args)?,
        GossipCommand::Tags(args) => tags::tags(args)?,
        GossipCommand::Aggregate(args) => return tags::aggregate(args),
        GossipCommand::Kv(command) => return kv::run(command),
        GossipCommand::Voters(command) => return voters::run(command),
        GossipCommand::Event(args) => commands::event(args)?,
        GossipCommand::Query(args) => return commands::query(args),
        GossipCommand::Monitor(args) => monitor::run(args)?,
        GossipCommand::Keys(command) => commands::keys(command)?,
        GossipCommand::Join(args) => return join::run(args),
        GossipCommand::Leave(args) => commands::leave(args)?,
        GossipCommand::ForceLeave(args) => commands::force_leave(args)?,
    }
    Ok(ExitCode::SUCCESS)
}
