//! What a configuration wants of the log of a service.

/// The members that a log should have. The log changes its voters until they are these.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Goal {
    /// The members that should have the records and a vote.
    pub voters: Vec<String>,
    /// All other agents that can be members. They may have been voters before, and may become voters later.
    pub standbys: Vec<String>,
    /// Whether the member with this goal should lead.
    pub leads: bool,
}

impl Goal {
    pub fn is_voter(&self, name: &str) -> bool {
        self.voters.iter().any(|voter| voter == name)
    }

    /// The goal as names of routes. A running agent learns of a new configuration only by
    /// [`Input::Rerouted`](ovid_agent::Input::Rerouted), so its host adds these to the names there.
    pub fn routes(&self) -> impl Iterator<Item = String> {
        let voters = self.voters.iter().map(|name| format!("{VOTER}{name}"));
        let standbys = self.standbys.iter().map(|name| format!("{STANDBY}{name}"));
        voters.chain(standbys).chain(self.leads.then(|| LEADS.to_owned()))
    }

    /// Removes such names from `routes`, and returns their goal.
    pub(super) fn take_from(routes: &mut Vec<String>) -> Option<Self> {
        let mut goal = Self::default();
        routes.retain(|route| {
            match (route.strip_prefix(VOTER), route.strip_prefix(STANDBY)) {
                (Some(name), _) => goal.voters.push(name.to_owned()),
                (_, Some(name)) => goal.standbys.push(name.to_owned()),
                _ if route == LEADS => goal.leads = true,
                _ => return true,
            }
            false
        });
        (!goal.voters.is_empty()).then_some(goal)
    }
}

const VOTER: &str = "ovid.voter/";
const STANDBY: &str = "ovid.standby/";
const LEADS: &str = "ovid.leads";
