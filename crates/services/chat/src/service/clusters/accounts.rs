//! Account queries, which ask other clusters about a user who is not registered here. A query asks whether a
//! cluster holds the user's account (is the user's *home*), or whether a password is correct.

use crate::proto::{Account, Route, route};
use crate::service::{Home, Origin};

/// A query to other clusters.
#[derive(Clone, Debug)]
pub(crate) struct AccountQuery {
    /// Matches the response to the query.
    pub token: u64,
    /// The name of the user.
    pub user: String,
    /// The tag of the only cluster to ask, possibly as IRC shows it, or `None` to ask all clusters.
    pub only: Option<String>,
    /// The hash of the password that the user supplied, if the query is a password check.
    pub proof: Option<String>,
    /// Whether to wait for responses even from clusters that were recently unreachable.
    pub waits: bool,
    /// Whether the user counts as found only if no second cluster has an account with the name. Otherwise the
    /// first cluster that has one decides.
    pub must_be_unique: bool,
}

/// The combined response of other clusters to an [`AccountQuery`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum AccountAnswer {
    /// The user's home account was found. The string holds the algorithm, parameters and salt with which the
    /// home cluster hashes the user's password.
    Home(Home, String),
    PasswordChecked(bool),
    /// None of the clusters that responded knows the user.
    NotFound {
        /// The clusters that responded.
        answered: Vec<Origin>,
        /// Whether every relevant cluster responded.
        all: bool,
    },
}

impl AccountQuery {
    /// The query's wire form. Its id is negative, so it cannot collide with a subscription's id.
    pub(super) fn route(&self) -> Route {
        let id = i64::try_from(self.token).map_or(i64::MIN, |token| -token);
        let account = Account { user: self.user.clone(), proof: self.proof.clone(), ..Account::default() };
        Route { account: Some(account), ..super::wire::route(id, route::Path::Ping, None) }
    }
}
