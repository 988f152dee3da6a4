//! The file that holds the user's secret key.

use std::fs::{self, OpenOptions};
use std::io::{ErrorKind, Write as _};
use std::os::unix::fs::{OpenOptionsExt as _, PermissionsExt as _};
use std::path::Path;

use anyhow::{Context as _, bail};
use log::warn;
use ovid_grid::grid::random_bytes;

use crate::groups::person::{Identity, read_seed, seed_letters};

const HEADER: &str = "# The key of a person in ovid herd. Whoever has this file is you: copy it to your \
    other machines, and give it to nobody.";

/// Reads the key, or generates one if the file does not exist. Returns the key in text form.
pub(super) fn find(path: &Path) -> anyhow::Result<String> {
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
            Ok(seed_letters(seed))
        }
        Err(error) if error.kind() == ErrorKind::NotFound => {
            let seed = random_bytes()?;
            let letters = seed_letters(seed);
            let mut file = OpenOptions::new()
                .write(true)
                .create_new(true)
                .mode(0o600)
                .open(path)
                .with_context(|| format!("cannot create the key file {shown}"))?;
            file.write_all(format!("{HEADER}\n{letters}\n").as_bytes())
                .context("cannot write the key file")?;
            file.sync_all().context("cannot write the key file")?;
            log::info!("herd: created a key file={shown} person={}", Identity::of_seed(seed).id());
            Ok(letters)
        }
        Err(error) => Err(error).with_context(|| format!("cannot read the key file {shown}")),
    }
}
