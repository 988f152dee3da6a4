//! Generates and hashes passwords for imports and resets.

use anyhow::bail;
use data_encoding::BASE32_NOPAD;
use ovid_agent::compute::compute;
use ovid_agent::{Done, PasswordCost, Secret, Work};
use ovid_grid::grid::random_bytes;

/// Generates a password or an invitation code of 16 characters, with 80 bits of entropy.
pub(super) fn random() -> anyhow::Result<String> {
    Ok(BASE32_NOPAD.encode(&random_bytes()?[..10]).to_lowercase())
}

pub(super) fn hash(password: &str, cost: PasswordCost) -> anyhow::Result<String> {
    let password = Secret(password.to_owned().into());
    let salt = *random_bytes()?.first_chunk().expect("32 bytes");
    let Done::Hash(hash) = compute(&Work::HashPassword { password, salt, cost }) else {
        bail!("cannot hash passwords with the chat's configured hashing cost")
    };
    Ok(hash)
}
