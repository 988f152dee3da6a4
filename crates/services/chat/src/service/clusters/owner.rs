//! Decides whose messages another cluster may fetch: only those of the account that it names.
//!
//! A name is ambiguous. Two clusters may each have registered it before they were joined, and after an
//! account is deleted in its home cluster, other clusters may still hold a guest entry for it. A subscription
//! therefore also identifies the account. The field `account` holds the user's id in the home cluster, and
//! `login` holds that cluster's identity.
//!
//! A user without a password has no account to name, because anyone may use such a name. A request that names
//! no account, as those of the 2017 chat's servers, gets only the messages of such users.

use crate::proto::{Account, Login, Route};
use crate::service::{ClusterIdentity, Command, Home, State, UserId};

/// Adds the account of `user` to a subscription, unless the user has no password.
pub(super) fn with_account(subscription: Route, user: UserId, state: &State) -> Route {
    let known = state.user(user).filter(|user| !user.hash.is_empty());
    let Some((user, (cluster, id))) = known.zip(account(user, state)) else { return subscription };
    Route {
        account: Some(Account { user: user.name.to_string(), id: Some(id.0), ..Account::default() }),
        login: Some(Login { cluster: Some(cluster.0.to_vec().into()), ..Login::default() }),
        ..subscription
    }
}

/// Whether `subscription` is made for the account of `user`.
pub(super) fn is_owner(subscription: &Route, user: UserId, state: &State) -> bool {
    match named_account(subscription) {
        Some(named) => account(user, state) == Some(named),
        None => is_public(user, state),
    }
}

/// Whether anyone may use the name of `user`, who has no password.
pub(super) fn is_public(user: UserId, state: &State) -> bool {
    state.user(user).is_some_and(|user| user.hash.is_empty())
}

/// The command that deletes `guest` and gives their name to the account in `subscription`, if that is a newer
/// account of the guest's home cluster.
pub(super) fn replacement(subscription: &Route, guest: UserId, state: &State) -> Option<Command> {
    let (identity, id) = named_account(subscription)?;
    let home = state.home(guest).filter(|home| home.cluster.identity == Some(identity) && home.user < id)?;
    let name = state.user(guest)?.name.to_string();
    Some(Command::Vouch { name, home: Home { cluster: home.cluster.clone(), user: id }, hash: None })
}

fn named_account(subscription: &Route) -> Option<(ClusterIdentity, UserId)> {
    let cluster = ClusterIdentity::of(subscription.login.as_ref()?.cluster())?;
    Some((cluster, UserId(subscription.account.as_ref()?.id?)))
}

/// The identity of a user's home cluster, and the user's id there.
fn account(user: UserId, state: &State) -> Option<(ClusterIdentity, UserId)> {
    match state.home(user) {
        Some(home) => Some((home.cluster.identity?, home.user)),
        None => Some((state.key()?.identity(), user)),
    }
}
