//! Stubs for the external work that agents ask their server to do: running commands and sending HTTP
//! requests. No process runs and nothing is sent. The test supplies each result.

#![expect(missing_docs, reason = "not in the supported interface")]

use std::fmt;

use ovid_agent::{CommandResult, Done, Fetch, HostCommand, HttpResponse, Work};

/// Supplies the result of each command and HTTP request.
pub struct HostWork<Host> {
    run: Option<Box<Run<Host>>>,
    answer: Option<Box<Answer<Host>>>,
}

type Run<Host> = dyn FnMut(Host, &HostCommand) -> CommandResult + Send + Sync;
type Answer<Host> = dyn FnMut(Host, &Fetch) -> Result<HttpResponse, String> + Send + Sync;

impl<Host> Default for HostWork<Host> {
    /// By default, every command exits with status 0 and no output, and every HTTP connection is refused.
    fn default() -> Self {
        Self { run: None, answer: None }
    }
}

impl<Host> HostWork<Host> {
    pub fn run_by(&mut self, run: impl FnMut(Host, &HostCommand) -> CommandResult + Send + Sync + 'static) {
        self.run = Some(Box::new(run));
    }

    pub fn answer_by(
        &mut self,
        answer: impl FnMut(Host, &Fetch) -> Result<HttpResponse, String> + Send + Sync + 'static,
    ) {
        self.answer = Some(Box::new(answer));
    }

    /// The result of external work, or `None` if `work` is a pure computation.
    pub fn result(&mut self, host: Host, work: &Work) -> Option<Done> {
        match work {
            Work::Run(command) => Some(Done::Ran(match &mut self.run {
                Some(run) => run(host, command),
                None => CommandResult::exited(0, ""),
            })),
            Work::Fetch(request) => Some(match &mut self.answer {
                Some(answer) => answer(host, request).map_or_else(Done::Failed, Done::Fetched),
                None => Done::Failed("Connection refused".into()),
            }),
            Work::Sql(_) => Some(Done::Failed("Connection refused".into())),
            Work::HashPassword { .. } | Work::CheckPassword { .. } => None,
        }
    }
}

impl<Host> fmt::Debug for HostWork<Host> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("HostWork").finish_non_exhaustive()
    }
}
