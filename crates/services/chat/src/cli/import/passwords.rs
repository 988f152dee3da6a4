//! The initial passwords of imported users, kept in a file with one name and password per line.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{Read as _, Write as _};
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use anyhow::{Context, bail, ensure};
use ovid_agent::{PasswordCost, private, text};

use super::progress;
use crate::cli::passwords::{hash, random};
use crate::service::file_import::{Account, Destination};
use crate::service::is_name;

/// Sets the password hash of each new account. The passwords are first written to the file at `path` and
/// synced, so that a crash cannot leave an account whose password is lost.
pub(super) fn assign(path: &Path, accounts: &mut [Account], to: &Destination) -> anyhow::Result<()> {
    let new: Vec<&mut Account> = accounts.iter_mut().filter(|account| account.hash.is_some()).collect();
    let passwords = complete(path, new.iter().map(|account| account.name.as_str())).with_context(|| {
        format!("nothing was imported, because the passwords cannot be written to {}", path.display())
    })?;
    let cost = PasswordCost { memory_kib: to.password_memory_kib, passes: to.password_passes };
    for account in progress("hashing passwords", new.len() as u64).wrap_iter(new.into_iter()) {
        account.hash = Some(hash(&passwords[&account.name], cost)?);
    }
    Ok(())
}

/// Appends a random password for each name that is not in the file yet. Returns all passwords in the file.
pub(super) fn complete<'n>(
    path: &Path,
    names: impl Iterator<Item = &'n str>,
) -> anyhow::Result<BTreeMap<String, String>> {
    let mut file = private::file().read(true).append(true).create(true).open(path)?;
    let found = file.metadata()?;
    ensure!(found.is_file(), "it is not a file");
    ensure!(
        found.permissions().mode() & 0o044 == 0,
        "other users can read it: name a new file, or use chmod 600"
    );
    rustix::fs::flock(&file, rustix::fs::FlockOperation::LockExclusive)?;
    let mut bytes = Vec::new();
    file.read_to_end(&mut bytes)?;
    let mut passwords = BTreeMap::new();
    for (number, line) in (1..).zip(text::plain(&bytes)?.lines()) {
        match line.split_whitespace().collect::<Vec<_>>()[..] {
            [] => {}
            [name, password] if is_name(name) && is_password(password) => {
                passwords.insert(name.to_owned(), password.to_owned());
            }
            _ => bail!("line {number} is not a name and a password of 12 to 1024 ASCII characters"),
        }
    }
    let mut more = String::from(if bytes.last().is_some_and(|last| *last != b'\n') { "\n" } else { "" });
    for name in names {
        if !passwords.contains_key(name) {
            let password = random()?;
            more.extend([name, "\t", &password, "\n"]);
            passwords.insert(name.to_owned(), password);
        }
    }
    file.write_all(more.as_bytes())?;
    file.sync_all()?;
    File::open(path.canonicalize()?.parent().context("it has no parent folder")?)?.sync_all()?;
    Ok(passwords)
}

/// Enforces a minimum length, so that a line truncated by a crash cannot become a weak password.
fn is_password(text: &str) -> bool {
    (12..=1024).contains(&text.len()) && text.bytes().all(|byte| byte.is_ascii_graphic())
}
