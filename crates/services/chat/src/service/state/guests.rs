//! Guests: users whose account is in another cluster, their *home*, which vouches for them. Each guest also
//! has a local user entry, so that they can log in and receive messages here.

use ovid_agent::codec::encoded;

use super::{Effect, Refused, State, UserId};
use crate::service::Origin;

/// A guest's account in their home cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Home {
    pub cluster: Origin,
    /// The user's id in the home cluster. It distinguishes the guest from a later user with the same name.
    pub user: UserId,
}

encoded! { struct Home { cluster, user } }

impl State {
    /// The home account of a user who is a guest.
    pub(crate) fn home(&self, user: UserId) -> Option<&Home> {
        self.homes.get(&user)
    }

    /// Whether the user is a guest whose password hash is unknown, because they have never logged in here or
    /// the password is outdated.
    pub(crate) fn has_never_logged_in(&self, user: UserId) -> bool {
        self.users.get(&user).is_some_and(|user| user.hash == HASH_UNKNOWN)
    }

    /// Registers or updates a guest for whom the home cluster vouches. `hash` is set if the guest supplied a
    /// password that the home cluster confirmed. The first effect carries the guest's local id.
    pub(super) fn vouch(
        &mut self,
        name: &str,
        home: Home,
        hash: Option<String>,
    ) -> Result<Vec<Effect>, Refused> {
        let mut gone = Vec::new();
        if let Some(user) = self.find_user(name) {
            let known = self.homes.get(&user).filter(|known| known.cluster == home.cluster);
            if known.ok_or(Refused::NameTaken)?.user == home.user {
                let mut effects = vec![Effect::Registered(user)];
                if let (Some(hash), Some(known)) = (hash, self.users.get_mut(&user)) {
                    if known.hash != hash && known.hash != HASH_UNKNOWN {
                        effects.push(Effect::PasswordChanged(user));
                    }
                    known.hash = hash;
                    self.dirty.users.insert(user);
                }
                return Ok(effects);
            }
            // The name now has a different id in the home cluster, so the previous guest was deleted there.
            // The new guest must not inherit anything.
            gone = self.unregister(user)?;
        }
        let hash = hash.unwrap_or_else(|| HASH_UNKNOWN.to_owned());
        let mut effects = self.register(name, None, hash)?;
        if let Some(Effect::Registered(user)) = effects.first() {
            self.homes.insert(*user, home);
            self.dirty.homes.insert(*user);
        }
        effects.extend(gone);
        Ok(effects)
    }
}

/// A placeholder for an unknown password hash. No password matches it.
pub(in crate::service) const HASH_UNKNOWN: &str = "!";
