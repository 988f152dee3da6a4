//! Formats a server's state for users who step through a run.

use ovid_agent::text::listed;

use super::messages::{Change, Open};
use super::{Commit, Role};

impl Commit {
    pub(super) fn rows(&self) -> Vec<(&'static str, String)> {
        let role = match &self.role {
            _ if self.has_crashed() => "crashed".to_owned(),
            Role::Participant if !self.operational => "starting, looking for a coordinator".to_owned(),
            Role::Participant => "participant".to_owned(),
            Role::Elected(states) => {
                format!("new coordinator, has the states of {}", listed(states.keys()))
            }
            Role::Voting { awaited, .. } => {
                format!("coordinator, phase 1, waits for the votes of {}", listed(awaited))
            }
            Role::AwaitingAcks { awaited } => {
                format!("coordinator, waits for the acknowledgements of {}", listed(awaited))
            }
            Role::Idle => "coordinator, idle".to_owned(),
        };
        let open = self.state.open.as_ref().map(|Open { change, committable }| {
            let Change { song, url } = change;
            let change =
                url.as_ref().map_or_else(|| format!("delete {song}"), |url| format!("{song} = {url}"));
            format!("{change}: {}", if *committable { "committable" } else { "uncertain, has voted yes" })
        });
        let songs = self.state.playlist.iter().map(|(song, url)| format!("{song} = {url}"));
        vec![
            ("role", role),
            ("term", self.term.to_string()),
            ("open change", open.unwrap_or_else(|| "none".to_owned())),
            ("group", listed(&self.state.group)),
            ("playlist", listed(songs)),
        ]
    }
}
