//! The file that holds the user's secret key, and the file that says whose data a folder holds.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Write as _};
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use anyhow::{Context as _, bail, ensure};
use log::warn;
use ovid_agent::private;
use ovid_grid::grid::random_bytes;

use super::serve::BOX_NAME;
use crate::groups::person::{Identity, PersonId, read_seed, seed_letters};

const HEADER: &str = "# The key of a person in ovid herd. Whoever has this file is you: copy it to your \
    other machines, and give it to nobody.";

/// Returns the key of the owner of the folder `data`, in text form. A folder without a recorded owner, which
/// is new or was written by an earlier version, becomes the property of the key in `path`.
pub(super) fn find(path: &Path, data: &Path) -> anyhow::Result<String> {
    let file = data.join("owner.txt");
    let (shown, folder, record) = (path.display(), data.display(), file.display());
    let owner: Option<PersonId> = match fs::read_to_string(&file) {
        Ok(text) => Some(text.trim().parse().with_context(|| {
            format!("{record} is damaged: if {shown} is your key, delete the damaged file")
        })?),
        Err(error) if error.kind() == ErrorKind::NotFound => None,
        Err(error) => return Err(error).with_context(|| format!("cannot read {record}")),
    };
    let remedy = "restore the key, name it with --key, or start as a new user in another folder with --data";
    let is_used = owner.is_some() || data.join(BOX_NAME).exists();
    ensure!(
        !is_used || !matches!(path.try_exists(), Ok(false)),
        "{folder} has a user's data, but the key file {shown} is missing: {remedy}"
    );
    let seed = read_or_create(path)?;
    let user = Identity::of_seed(seed).id();
    match owner {
        Some(owner) => ensure!(
            owner == user,
            "{folder} belongs to the user {owner} (see {record}), but {shown} is another user's key: {remedy}"
        ),
        None => create(&file, &format!("{user}\n")).with_context(|| format!("cannot write {record}"))?,
    }
    Ok(seed_letters(seed))
}

/// Creates a file that gets its name only once it is durable. A later start therefore never trusts what a
/// crash, a full disk or a failed sync has left.
fn create(path: &Path, text: &str) -> io::Result<()> {
    let draft = path.with_extension(format!("new-{}", std::process::id()));
    let mut file = private::file().create(true).truncate(true).open(&draft)?;
    let written = file.write_all(text.as_bytes()).and_then(|()| file.sync_all());
    // A link cannot replace the key of a node that starts at the same time, but some file systems have none.
    let named = written.and_then(|()| match fs::hard_link(&draft, path) {
        Err(error) if error.kind() != ErrorKind::AlreadyExists => fs::rename(&draft, path),
        linked => linked,
    });
    let _ = fs::remove_file(&draft);
    named?;
    File::open(std::path::absolute(path)?.parent().unwrap_or(path))?.sync_all()
}

/// Reads the key, or generates one if the file does not exist.
fn read_or_create(path: &Path) -> anyhow::Result<[u8; 32]> {
    let shown = path.display();
    match fs::read_to_string(path) {
        Ok(text) => {
            let mut lines =
                text.lines().map(str::trim).filter(|line| !line.is_empty() && !line.starts_with('#'));
            let Some(seed) = lines.next().and_then(read_seed) else {
                bail!("{shown} has no key: expected a line of 52 letters and digits");
            };
            if fs::metadata(path).is_ok_and(|file| file.permissions().mode() & 0o077 != 0) {
                warn!(
                    "herd: other users of this machine can read the key in {shown}: fix this with `chmod 600`"
                );
            }
            Ok(seed)
        }
        Err(error) if error.kind() == ErrorKind::NotFound => {
            let seed = random_bytes()?;
            let letters = seed_letters(seed);
            create(path, &format!("{HEADER}\n{letters}\n"))
                .with_context(|| format!("cannot create the key file {shown}"))?;
            log::info!("herd: created a key file={shown} person={}", Identity::of_seed(seed).id());
            Ok(seed)
        }
        Err(error) => Err(error).with_context(|| format!("cannot read the key file {shown}")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_folder_refuses_another_key_and_a_missing_one() {
        let folder = tempfile::tempdir().expect("a folder");
        let (data, path) = (folder.path(), folder.path().join("herd.key"));
        let refusal = || find(&path, data).expect_err("the key is refused").to_string();
        let key = find(&path, data).expect("a new key");
        fs::write(&path, seed_letters([7; 32])).expect("a file");
        assert!(refusal().contains("is another user's key"));
        fs::remove_file(&path).expect("a file");
        assert!(refusal().contains("is missing"));
        // An earlier version has used the folder.
        fs::remove_file(data.join("owner.txt")).expect("a file");
        fs::create_dir(data.join(BOX_NAME)).expect("a folder");
        assert!(refusal().contains("is missing") && !path.exists());
        fs::write(&path, &key).expect("a file");
        assert_eq!(find(&path, data).expect("the right key"), key);
        fs::write(&path, seed_letters([7; 32])).expect("a file");
        assert!(refusal().contains("is another user's key"));
    }
}
