//! `ovid gossip`: runs a gossip daemon, and talks to one.

pub mod bench;
pub mod chaos;
mod client;
mod commands;
mod monitor;
mod serve;
mod services;
pub mod sim;

use std::process::ExitCode;

use clap::Subcommand;
use ovid_agent::Registry;

#[derive(Debug, Subcommand)]
#[command(defer = true)]
pub enum GossipCommand {
    /// Run the daemon of this host
    Serve(Box<serve::ServeArgs>),
    /// List the members of the overlay
    Members(commands::MembersArgs),
    /// List the services of all members with their health
    Services(commands::ServicesArgs),
    /// Register the services of a file with the daemon of this host, also for later starts
    Register(commands::RegisterArgs),
    /// Publish an event, which each member gets once
    Event(commands::EventArgs),
    /// Ask the members something, and print their answers
    Query(commands::QueryArgs),
    /// Show what happens in the overlay, until Ctrl-C
    Monitor(monitor::MonitorArgs),
    /// Show or change the keys of the overlay
    #[command(subcommand)]
    Keys(commands::KeysCommand),
    /// Make the daemon join through further members
    Join(commands::JoinArgs),
    /// Let the daemon leave all its overlays in order, and end it
    Leave(commands::LeaveArgs),
    /// Remove a member that has failed and does not come back
    ForceLeave(commands::ForceLeaveArgs),
}

pub fn run(command: &GossipCommand, registry: &Registry) -> anyhow::Result<ExitCode> {
    match command {
        GossipCommand::Serve(args) => return serve::run(args, registry),
        GossipCommand::Members(args) => commands::members(args)?,
        GossipCommand::Services(args) => commands::services(args)?,
        GossipCommand::Register(args) => commands::register(args)?,
        GossipCommand::Event(args) => commands::event(args)?,
        GossipCommand::Query(args) => commands::query(args)?,
        GossipCommand::Monitor(args) => monitor::run(args)?,
        GossipCommand::Keys(command) => commands::keys(command)?,
        GossipCommand::Join(args) => commands::join(args)?,
        GossipCommand::Leave(args) => commands::leave(args)?,
        GossipCommand::ForceLeave(args) => commands::force_leave(args)?,
    }
    Ok(ExitCode::SUCCESS)
}
