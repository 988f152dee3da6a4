//! Queries about accounts: whether a user who is not registered here is at home in another cluster, and whether the
//! password is right.

use crate::messenger::{Home, Origin};
use crate::proto::{Account, Route, route};

/// A query to other clusters.
#[derive(Clone, Debug)]
pub struct AccountQuery {
    /// Identifies the answer.
    pub token: u64,
    /// The name of the user.
    pub user: String,
    /// The tag of the only cluster to ask; `None` for all.
    pub only: Option<String>,
    /// The hash of the password that the user has shown.
    pub proof: Option<String>,
    /// Whether to wait for clusters that could not be reached recently.
    pub waits: bool,
}

/// The answer of other clusters to an [`AccountQuery`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AccountAnswer {
    /// The user's home account, and the algorithm, parameters and salt with which its password is hashed there.
    Home(Home, String),
    PasswordChecked(bool),
    /// No cluster that has answered knows the user.
    NotFound {
        /// The clusters that have answered.
        answered: Vec<Origin>,
        /// Whether these are all clusters that should have been asked.
        all: bool,
    },
}

impl AccountQuery {
    /// The query as it is sent. Its negative number cannot be that of a subscription.
    pub(super) fn route(&self) -> Route {
        let id = i64::try_from(self.token).map_or(i64::MIN, |token| -token);
        let account = Account { user: self.user.clone(), proof: self.proof.clone(), ..Account::default() };
        Route { account: Some(account), ..super::wire::route(id, route::Path::Ping, None) }
    }
}
