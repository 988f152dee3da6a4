//! Pure computations that take too long for the event loop. Real servers run them on a separate thread, and
//! the simulator runs them immediately.

use argon2::password_hash::phc::PasswordHash;
use argon2::password_hash::{self, PasswordHasher, PasswordVerifier};
use argon2::{Algorithm, Argon2, Params, Version};

use crate::{Done, PasswordCost, Secret, Work};

/// The maximum memory for hashing one password, in KiB. A request for more is either a mistake or an attempt
/// to exhaust the server's memory.
pub const MEMORY_KIB_MAX: u32 = 1024 * 1024;
/// The maximum number of passes for hashing one password.
pub const PASSES_MAX: u32 = 1024;

/// Hashes or checks a password. The time this takes depends on the cost parameters: tens of milliseconds with
/// the currently recommended 19 MiB and two passes.
pub fn compute(work: &Work) -> Done {
    match work {
        Work::HashPassword { password, salt, cost } => match hash(password, salt, *cost) {
            Ok(text) => Done::Hash(text),
            Err(error) => Done::Failed(error.to_string()),
        },
        Work::CheckPassword { password, hash } => check(password, hash),
        Work::Run(_) | Work::Fetch(_) | Work::Sql(_) => {
            Done::Failed("only the host can run this kind of work".into())
        }
    }
}

/// Hashes a password. The returned string includes the parameters and the salt.
fn hash(password: &Secret, salt: &[u8], cost: PasswordCost) -> password_hash::Result<String> {
    let params = Params::new(cost.memory_kib, cost.passes, LANES, None)?;
    if is_excessive(&params) {
        return Err(password_hash::Error::ParamsInvalid);
    }
    let argon2 = Argon2::new(Algorithm::Argon2id, Version::V0x13, params);
    let hash: PasswordHash = argon2.hash_password_with_salt(&password.0, salt)?;
    Ok(hash.to_string())
}

fn check(password: &Secret, hash: &str) -> Done {
    match verify(password, hash) {
        Ok(()) => Done::Matches(true),
        Err(password_hash::Error::PasswordInvalid) => Done::Matches(false),
        Err(error) => Done::Failed(error.to_string()),
    }
}

fn verify(password: &Secret, hash: &str) -> password_hash::Result<()> {
    let hash = PasswordHash::new(hash)?;
    if is_excessive(&Params::try_from(&hash)?) {
        return Err(password_hash::Error::ParamsInvalid);
    }
    Argon2::default().verify_password(&password.0, &hash)
}

fn is_excessive(params: &Params) -> bool {
    params.m_cost() > MEMORY_KIB_MAX || params.t_cost() > PASSES_MAX
}

/// The parallelism parameter of Argon2. The server hashes on one thread, so more lanes would speed up only an
/// attacker.
const LANES: u32 = 1;

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    const CHEAP: PasswordCost = PasswordCost { memory_kib: 8, passes: 1 };

    fn hashed(password: &'static str, cost: PasswordCost) -> Done {
        let password = Secret(Bytes::from_static(password.as_bytes()));
        compute(&Work::HashPassword { password, salt: [7; 16], cost })
    }

    fn checked(password: &'static str, hash: &str) -> Done {
        let password = Secret(Bytes::from_static(password.as_bytes()));
        compute(&Work::CheckPassword { password, hash: hash.to_owned() })
    }

    #[test]
    fn a_password_matches_its_hash_and_no_other() {
        let Done::Hash(hash) = hashed("correct horse", CHEAP) else { panic!("a hash") };
        assert!(hash.starts_with("$argon2id$v=19$m=8,t=1,p=1$"), "{hash}");
        assert_eq!(hashed("correct horse", CHEAP), Done::Hash(hash.clone()), "hashing is deterministic");
        assert_eq!(checked("correct horse", &hash), Done::Matches(true));
        assert_eq!(checked("correct horsf", &hash), Done::Matches(false));
        assert_eq!(checked("", &hash), Done::Matches(false));
    }

    #[test]
    fn invalid_work_is_reported() {
        let excessive = PasswordCost { memory_kib: MEMORY_KIB_MAX + 1, passes: 1 };
        let endless = PasswordCost { memory_kib: 8, passes: PASSES_MAX + 1 };
        for cost in [excessive, endless, PasswordCost { memory_kib: 7, passes: 1 }] {
            assert!(matches!(hashed("x", cost), Done::Failed(_)), "{cost:?}");
        }
        let greedy = "$argon2id$v=19$m=4194304,t=1,p=1$BwcHBwcHBwcHBwcHBwcHBw$AAAAAAAAAAAAAAAAAAAAAA";
        for hash in ["", "plain", "$argon2id$", "$scrypt$ln=1$BwcHBwcH$AAAAAAAAAAAAAAAAAAAAAA", greedy] {
            assert!(matches!(checked("x", hash), Done::Failed(_)), "{hash}");
        }
    }
}
