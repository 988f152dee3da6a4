//! `ovid herd`: runs a Herd node, or sends commands to a running node.

pub mod bench;
pub mod chaos;
mod client;
mod key;
mod manager;
mod serve;
pub mod sim;

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::process::ExitCode;

use clap::{Args, Subcommand};
use ovid_agent::Registry;

/// The default HTTP address of a node.
const HTTP: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 8080);
/// The default HTTP address when another program, such as the gossip daemon, already uses [`HTTP`].
const HTTP_FALLBACK: SocketAddr = SocketAddr::new(HTTP.ip(), 7871);

#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true, subcommand_value_name = "COMMAND")]
pub struct HerdArgs {
    #[command(subcommand)]
    command: Option<HerdCommand>,
    #[command(flatten)]
    serve: serve::ServeArgs,
}

#[derive(Debug, Subcommand)]
enum HerdCommand {
    /// Run the node of this machine; the same as `ovid herd` without a command
    Serve(Box<serve::ServeArgs>),
    /// Show whether the running node is connected, and its counters; the exit status is 1 if it has a problem
    Status(client::NodeArgs),
    /// Follow a group, by name or by invitation
    Follow(client::FollowArgs),
    /// Stop following a group
    Leave(client::LeaveArgs),
    /// Send a message to a group; `-` reads the text from standard input
    Say(client::SayArgs),
    /// Send a direct message to a user; `-` reads the text from standard input
    To(client::SayArgs),
    /// List the groups that you follow and the other known groups
    Groups(client::ListArgs),
    /// Show who is online in a group
    Who(client::WhoArgs),
    /// List the members of a private group, including those who are offline
    Members(client::WhoArgs),
    /// Show the latest messages of a group
    Log(client::LogArgs),
    /// Create a group that you moderate
    Found(client::FoundArgs),
    /// Print an invitation to a private group
    Invite(client::InviteArgs),
    /// Close an invitation to a private group, or all of them
    Close(client::CloseArgs),
    /// Send another command: topic, mute, unmute, remove, readmit, moderator, dismiss, nick, key, ignore
    /// or unignore
    Tell(client::TellArgs),
    /// Run a manager for clients and nodes of the original Herd
    Manager(manager::ManagerArgs),
}

pub fn run(args: &HerdArgs, registry: &Registry) -> anyhow::Result<ExitCode> {
    let Some(command) = &args.command else { return serve::run(&args.serve, registry) };
    match command {
        HerdCommand::Serve(args) => return serve::run(args, registry),
        HerdCommand::Manager(args) => return manager::run(args, registry),
        HerdCommand::Status(node) => return client::status(node),
        HerdCommand::Follow(args) => client::follow(args),
        HerdCommand::Leave(args) => client::leave(args),
        HerdCommand::Say(args) => client::say(args, "say"),
        HerdCommand::To(args) => client::say(args, "to"),
        HerdCommand::Groups(args) => client::groups(args),
        HerdCommand::Who(args) => client::who(args, "who"),
        HerdCommand::Members(args) => client::who(args, "members"),
        HerdCommand::Log(args) => client::log(args),
        HerdCommand::Found(args) => client::found(args),
        HerdCommand::Invite(args) => client::invite(args),
        HerdCommand::Close(args) => client::close(args),
        HerdCommand::Tell(args) => client::tell(args),
    }?;
    Ok(ExitCode::SUCCESS)
}
