//! The desired membership of a service's log, as given by the configuration.

/// The desired membership of a log. The log changes its voters until they match.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Goal {
    /// The members that should be voters.
    pub voters: Vec<String>,
    /// All other agents that can be members. They may be former or future voters.
    pub standbys: Vec<String>,
    /// Whether the member that holds this goal is the preferred leader.
    pub leads: bool,
}

impl Goal {
    pub fn is_voter(&self, name: &str) -> bool {
        self.voters.iter().any(|voter| voter == name)
    }

    /// Encodes the goal as a list of fake route names. The server adds them to
    /// [`Input::Rerouted`](ovid_agent::Input::Rerouted), because that input is the only way in which a
    /// running agent learns of a new configuration.
    pub fn routes(&self) -> impl Iterator<Item = String> {
        let voters = self.voters.iter().map(|name| format!("{VOTER}{name}"));
        let standbys = self.standbys.iter().map(|name| format!("{STANDBY}{name}"));
        voters.chain(standbys).chain(self.leads.then(|| LEADS.to_owned()))
    }

    /// Removes the fake route names from `routes`, and returns the goal that they encode.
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
