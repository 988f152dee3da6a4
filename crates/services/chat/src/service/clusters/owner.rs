//! Prevents a user who registers a freed name from fetching the messages of its previous owner.
//!
//! A subscription identifies its user by name, which is ambiguous: after an account is deleted in its home
//! cluster, other clusters may still hold a guest entry for it. A subscription therefore also identifies the
//! account. The field `account` holds the user's id, and `login` holds the identity of the home cluster.
//! Older servers neither send nor read these fields.

use crate::proto::{Account, Login, Route};
use crate::service::{ClusterIdentity, Command, Home, State, UserId};

/// Adds the account of `user` to a subscription. Adds nothing for a user without a password, because anyone
/// may use such a name.
pub(super) fn with_account(subscription: Route, user: UserId, state: &State) -> Route {
    let known = state.user(user).filter(|user| !user.hash.is_empty());
    let Some((user, (cluster, id))) = known.zip(account(user, state)) else { return subscription };
    Route {
        account: Some(Account { user: user.name.to_string(), id: Some(id.0), ..Account::default() }),
        login: Some(Login { cluster: Some(cluster.0.to_vec().into()), ..Login::default() }),
        ..subscription
    }
}

/// Returns the account id in `subscription` if that account has the same home cluster as `user` but a
/// different id.
pub(super) fn other_account(subscription: &Route, user: UserId, state: &State) -> Option<UserId> {
    let (cluster, id) = account(user, state)?;
    let theirs = UserId(subscription.account.as_ref()?.id?);
    (subscription.login.as_ref()?.cluster() == cluster.0.as_slice() && theirs != id).then_some(theirs)
}

/// The command that deletes `guest` and gives their name to the account `id`, if that account is newer.
pub(super) fn replacement(guest: UserId, id: UserId, state: &State) -> Option<Command> {
    let cluster = state.home(guest).filter(|home| home.user < id)?.cluster.clone();
    let name = state.user(guest)?.name.to_string();
    Some(Command::Vouch { name, home: Home { cluster, user: id }, hash: None })
}

/// The identity of a user's home cluster, and the user's id there.
fn account(user: UserId, state: &State) -> Option<(ClusterIdentity, UserId)> {
    match state.home(user) {
        Some(home) => Some((home.cluster.identity?, home.user)),
        None => Some((state.key()?.identity(), user)),
    }
}
