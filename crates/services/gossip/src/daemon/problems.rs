//! Reports a cluster's [`Problem`]s to the operator in the log and on the web page. They are also stored in
//! the directory, where the metrics and the API read them.

use log::{info, warn};
use ovid_agent::time::Time;

use super::acl::{Resource, Rights};
use super::directory::Directory;
use super::model::Problem;
use super::page::Page;

impl Problem {
    /// The problem as a client sees it. Its text can name any member, but hiding the whole problem would
    /// make the daemon look healthy.
    pub(super) fn seen_with(&self, rights: &Rights, own: &str) -> Self {
        let hidden =
            "this daemon has a problem, whose description needs a token (with ACLs, one with agent:read)";
        let is_shown = rights.reads(Resource::Agent, own) && !rights.hides_details();
        let text = if is_shown { &self.text } else { hidden };
        Self { kind: self.kind, text: text.to_owned() }
    }
}

/// Replaces the list of problems. Each problem is logged when it begins and when it ends.
pub(super) fn show(now: Time, problems: Vec<Problem>, directory: &mut Directory, page: &mut Page) {
    let (known, overlay) = (directory.problems(), directory.overlay());
    if problems == known {
        return;
    }
    for problem in known.iter().filter(|problem| !problems.contains(problem)) {
        info!("gossip: problem ended overlay={overlay} was=\"{}\"", problem.text);
    }
    for problem in problems.iter().filter(|problem| !known.contains(problem)) {
        warn!("gossip: {} overlay={overlay}", problem.text);
    }
    page.problems_changed(now, &problems);
    directory.set_problems(problems);
}
