//! What a test has taken away from the cluster, and how it is given back if the test was cut short.

use super::Cluster;
use super::controls::Cause;
use super::docker::daemon::Daemon;
use super::tasks::Context;

/// The servers and links that the test withholds at some moment.
pub struct Withheld {
    servers: Vec<u32>,
    cuts: Vec<Cause>,
    docker: Daemon,
}

impl Context<'_> {
    /// Gives back all other servers and links, which a test that was cut short may have taken away.
    pub fn withhold_only(&self, kept: &Withheld) {
        self.cluster().restore_containers(&kept.docker);
        let Withheld { servers, cuts, .. } = self.cluster().withheld();
        for cause in cuts.into_iter().filter(|it| !kept.cuts.contains(it)) {
            self.cluster().annotate(None, "the links that the suite has left cut are restored");
            self.cluster().restore_links(cause);
        }
        for id in servers.into_iter().filter(|it| !kept.servers.contains(it)) {
            let text = format!("{}, which the suite has left down, runs again", self.blueprint().name(id));
            self.cluster().annotate(None, &text);
            self.cluster().order_pause(id, false);
            if self.cluster().order_start(id) {
                self.spawn(self.clone().bring_up(id));
            }
        }
    }
}

impl Cluster<'_> {
    pub fn withheld(&self) -> Withheld {
        let is_withheld = |id: &u32| {
            self.is_suspended(*id) && !self.nodes[id].status.is_finished && !self.blueprint.is_spare(*id)
        };
        Withheld {
            servers: self.blueprint.servers.iter().map(|it| it.id).filter(is_withheld).collect(),
            cuts: self.cuts.keys().copied().filter(|it| it.is_of_test()).collect(),
            docker: self.docker.clone(),
        }
    }

    /// Whether the test has taken a server or a link away. An idle server does not count.
    pub fn is_obstructed(&self) -> bool {
        let is_withheld = |id| self.is_suspended(id) && !self.is_idle(id);
        self.blueprint.servers.iter().any(|server| is_withheld(server.id))
            || self.cuts.keys().any(|it| it.is_of_test())
            || self.docker.has_cut_off_service(self.blueprint)
    }
}
