//! `ovid chat`: runs and manages the servers of a chat.

mod admin;
pub mod bench;
pub mod bench_archive;
pub mod chaos;
mod demo;
mod export;
mod import;
mod init;
mod members;
mod nodes_file;
mod passwords;
mod serve;
mod server;

use std::process::ExitCode;

use clap::Subcommand;
use ovid_agent::Registry;

/// The default name of the nodes file, which lists the servers of a cluster.
const NODES_FILE: &str = "nodes.conf";

#[derive(Debug, Subcommand)]
#[command(defer = true)]
pub enum ChatCommand {
    /// Write a nodes file for three servers on this machine
    Init(init::InitArgs),
    /// Run one of the servers that a nodes file lists
    Serve(serve::ServeArgs),
    /// Show the members of a running chat and the state of each server
    Status(members::StatusArgs),
    /// Add a server from the nodes file to a running chat
    Add(members::ChangeArgs),
    /// Replace a server of a running chat, or announce the new address of a server
    Replace(members::ReplaceArgs),
    /// Remove a server from a running chat
    Remove(members::ChangeArgs),
    /// Manage registration and accounts: invitations, password resets, bans and deletions
    Admin(admin::AdminArgs),
    /// Export the whole chat, or one user's data, for use by other programs
    Export(export::ExportArgs),
    /// Import an export of a whole chat, or of one user's data, into a running chat
    Import(import::ImportArgs),
    /// Run five servers in two clusters, with two users who message each other, until Ctrl-C
    Demo(demo::DemoArgs),
}

pub fn run(command: &ChatCommand, registry: &Registry) -> anyhow::Result<ExitCode> {
    match command {
        ChatCommand::Init(args) => init::run(args),
        ChatCommand::Serve(args) => serve::run(args, registry),
        ChatCommand::Status(args) => members::status(args, registry),
        ChatCommand::Add(args) => members::add(args, registry),
        ChatCommand::Replace(args) => members::replace(args, registry),
        ChatCommand::Remove(args) => members::remove(args, registry),
        ChatCommand::Admin(args) => admin::run(args, registry),
        ChatCommand::Export(args) => export::run(args),
        ChatCommand::Import(args) => import::run(args, registry),
        ChatCommand::Demo(args) => demo::run(args),
    }
}
