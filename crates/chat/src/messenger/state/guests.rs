//! Guests: users of another cluster, which vouches for them. Each has a user here, too, so that others can write to
//! them and they can log in.

use ovid_agent::codec::encoded;

use super::{Effect, Refused, State, UserId};
use crate::messenger::Origin;

/// The account of a guest in its home cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Home {
    pub cluster: Origin,
    /// The id there. It tells the guest from a later user with the same name.
    pub user: UserId,
}

encoded! { struct Home { cluster, user } }

impl State {
    /// The home account of a user who is a guest.
    pub fn home(&self, user: UserId) -> Option<&Home> {
        self.homes.get(&user)
    }

    /// Whether a user is a guest who has never logged in here, so that the hash of the password is not known.
    pub fn has_never_logged_in(&self, user: UserId) -> bool {
        self.users.get(&user).is_some_and(|user| user.hash == HASH_UNKNOWN)
    }

    /// Registers a guest, or updates one, for whom its home cluster vouches. With a `hash`, the guest has shown the
    /// password that it belongs to, and the home cluster has confirmed it. The first effect has the user's id here.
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
                if let (Some(hash), Some(known)) = (hash, self.users.get_mut(&user)) {
                    known.hash = hash;
                    self.dirty.users.insert(user);
                }
                return Ok(vec![Effect::Registered(user)]);
            }
            // The former guest with this name was removed at home. The new one must get nothing of it.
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

/// Stands for the hash of a password that is not known here. No password matches it.
const HASH_UNKNOWN: &str = "!";
