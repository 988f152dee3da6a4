//! Ends a run when a host reaches one of its limits.

use ovid_agent::text::{listed, printable};
use ovid_shell::Command;

use super::{Cluster, News};
use crate::blueprint::Limit;

impl Cluster<'_> {
    /// Ends the run without a verdict. Call this before the host's process is removed, so that the message
    /// can name its command. Later failures do not count, since the limit may have caused them.
    pub(crate) fn reach_limit(&mut self, host: u32, limit: Limit, program: Option<&str>) {
        if self.is_abandoned {
            return;
        }
        self.is_abandoned = true;
        let (node, has_file) = (&self.nodes[&host], self.blueprint.has_file);
        let describe = |command| describe(command, has_file);
        let running = match &node.process {
            Some(process) => format!(" while running {}", listed(process.commands.iter().map(describe))),
            None => String::new(),
        };
        let program = program.map_or_default(|name| format!(", in the program `{}`", printable(name, "")));
        let remedy = if has_file {
            format!("To allow more, raise `{}` in the system file.", limit.key())
        } else {
            limit.remedy_without_file().to_owned()
        };
        let text = format!(
            "{} reached its limit of {} MiB of {}{running}{program}. {remedy}",
            node.name,
            self.blueprint.limits.mib(limit),
            limit.resource()
        );
        self.tell(News::Abandoned(Some(text)));
    }

    /// Counts a host's output, and returns the part of it that is within the limit.
    pub(super) fn admit_output<'b>(&mut self, host: u32, bytes: &'b [u8]) -> &'b [u8] {
        let room = self.blueprint.limits.bytes(Limit::Output) - self.node(host).output_bytes;
        let admitted = bytes.len().min(usize::try_from(room).unwrap_or(usize::MAX));
        self.node(host).output_bytes += admitted as u64;
        if admitted < bytes.len() {
            self.reach_limit(host, Limit::Output, None);
        }
        &bytes[..admitted]
    }
}

fn describe(command: &Command, has_line: bool) -> String {
    let text = command.text.trim();
    let start: String = text.chars().take_while(|&it| it != '\n').take(COMMAND_CHARS_SHOWN).collect();
    let cut = if start.len() < text.len() { "…" } else { "" };
    let line = if has_line { format!(" (line {})", command.line) } else { String::new() };
    format!("`{start}{cut}`{line}")
}

const COMMAND_CHARS_SHOWN: usize = 60;
