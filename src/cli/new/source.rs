//! Where a new crate gets ovid from. ovid is in no registry, so by default the crate carries the source of
//! the program that wrote it, and builds on any machine.

use std::fs;
use std::path::Path;

use anyhow::{Context, ensure};

use super::manifests;

pub(super) struct Source {
    /// The field of Cargo.toml that locates ovid.
    pub(super) dependency: String,
    /// Pins the versions of the dependencies that ovid is tested with. Cargo removes the entries that are not
    /// needed.
    pub(super) lock_file: String,
    /// The files to add to the crate, with their contents.
    pub(super) files: Vec<(String, String)>,
}

/// `given` is the value of `--ovid`.
pub(super) fn source(given: Option<&str>) -> anyhow::Result<Source> {
    // TOML accepts the escapes of a JSON string.
    let field = |name: &str, text: &str| format!("{name} = {}", serde_json::Value::from(text));
    let lock_file = include_str!("../../../Cargo.lock").to_owned();
    let Some(given) = given else {
        return Ok(Source { dependency: field("path", VENDORED), lock_file, files: vendored()? });
    };
    if given.contains("://") {
        // Cargo then refuses a repository that has moved on to an incompatible release.
        let dependency = format!("{}, {}", field("git", given), field("version", env!("CARGO_PKG_VERSION")));
        return Ok(Source { dependency, lock_file, files: Vec::new() });
    }
    let checkout = Path::new(given).canonicalize().ok();
    let checkout = checkout
        .filter(|path| path.join("crates/services/service/Cargo.toml").exists())
        .with_context(|| format!("--ovid {given}: this is neither a checkout of ovid nor a URL"))?;
    let path = checkout.to_str().context("Cargo needs a path in UTF-8: move the checkout of ovid")?;
    let lock_file = fs::read_to_string(checkout.join("Cargo.lock")).unwrap_or(lock_file);
    Ok(Source { dependency: field("path", path), lock_file, files: Vec::new() })
}

fn vendored() -> anyhow::Result<Vec<(String, String)>> {
    Ok(copy()?.into_iter().map(|(name, text)| (format!("{VENDORED}/{name}"), text)).collect())
}

/// The files of the folder [`VENDORED`], with their contents.
pub(super) fn copy() -> anyhow::Result<Vec<(String, String)>> {
    ensure!(
        !FILES.is_empty(),
        "this ovid was built from a packaged crate and has no source to copy: install it from a checkout, \
         or give a new crate --ovid DIR"
    );
    let file = |(name, bytes): &(&str, &[u8])| {
        let mut text = String::from_utf8_lossy(bytes).into_owned();
        if name.ends_with("Cargo.toml") {
            let to_root = "../".repeat(name.matches('/').count());
            text = manifests::standalone(&text, include_str!("../../../Cargo.toml"), &to_root);
        }
        ((*name).to_owned(), text)
    };
    // `cargo fmt --all` visits dependencies too, and would look for the test modules, which are not copied.
    let rustfmt = ("rustfmt.toml".to_owned(), "disable_all_formatting = true\n".to_owned());
    Ok(FILES.iter().map(file).chain([rustfmt]).collect())
}

pub(super) const VENDORED: &str = "vendor/ovid";
/// The source of the reduced build, which `build.rs` lists.
static FILES: &[(&str, &[u8])] = include!(concat!(env!("OUT_DIR"), "/source.rs"));
