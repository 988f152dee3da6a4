//! The open file limit, and how it is divided among the kinds of connections.

use anyhow::bail;
use log::warn;

use crate::server::Settings;

/// Raises the open file limit and lowers the limits in `settings` to fit it.
///
/// First, one descriptor is reserved for the link to each of the `servers` servers, so that idle masters and
/// unidentified connections cannot starve the links. Masters and unidentified connections then each get up to
/// half of the remaining descriptors. Whatever is left goes to the agents' own connections.
pub fn fit_limit(mut settings: Settings, servers: usize) -> anyhow::Result<Settings> {
    let Some(limit) = raise_limit().and_then(|limit| usize::try_from(limit).ok()) else {
        return Ok(settings);
    };
    let left = limit.saturating_sub(servers + RESERVED_FILES);
    let share = left / 2;
    if share == 0 {
        bail!("a limit of {limit} open files is too low for {servers} servers (ulimit -n)");
    }
    if settings.masters_max > share {
        warn!("server: lowered the limit on master connections masters_max={share} open_files_max={limit}");
        settings.masters_max = share;
    }
    settings.links.strangers_max = settings.links.strangers_max.min(share);
    let left = left.saturating_sub(settings.masters_max + settings.links.strangers_max);
    settings.connections_max = settings.connections_max.min(left);
    Ok(settings)
}

/// Raises the soft limit of open files to the hard limit, and returns it.
fn raise_limit() -> Option<u64> {
    use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
    let limit = getrlimit(Resource::Nofile);
    let raised = Rlimit { current: limit.maximum, maximum: limit.maximum };
    match setrlimit(Resource::Nofile, raised) {
        Ok(()) => limit.maximum,
        Err(error) => {
            warn!("server: cannot raise the limit of open files why=\"{error}\"");
            limit.current
        }
    }
}

/// Descriptors reserved for the poller, listeners, pipes and standard streams, plus a margin.
const RESERVED_FILES: usize = 32;
