//! The engines (the systems under test) of the log benchmark. They are listed here because one of them is the
//! chat, and the benchmark's crate cannot depend on the chat's.

use std::path::PathBuf;

use ovid_chat::bench::log::Chat;
use ovid_testbed::bench::log::{self, Options};
use ovid_testbed::bench::report::Report;
use ovid_testbed::bench::system::Ports;

/// An engine to measure.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Engine {
    Ours,
    Rows,
    Local,
    Echo,
    Messenger(Chat),
    Etcd(PathBuf),
    Nats(PathBuf),
    OnJetStream(PathBuf),
}

impl Engine {
    /// The engine's name in result tables.
    pub fn name(&self) -> &'static str {
        self.resolve().name()
    }

    fn resolve(&self) -> log::Engine {
        match self.clone() {
            Self::Ours => log::Engine::Ours,
            Self::Rows => log::Engine::Rows,
            Self::Local => log::Engine::Local,
            Self::Echo => log::Engine::Echo,
            Self::Messenger(chat) => chat.into(),
            Self::Etcd(program) => log::Engine::Etcd(program),
            Self::Nats(program) => log::Engine::Nats(program),
            Self::OnJetStream(program) => log::Engine::OnJetStream(program),
        }
    }
}

/// Measures all engines side by side.
pub fn run(engines: &[Engine], options: &Options, ports: Ports) -> (Report, anyhow::Result<()>) {
    log::run(&engines.iter().map(Engine::resolve).collect::<Vec<_>>(), options, ports)
}
