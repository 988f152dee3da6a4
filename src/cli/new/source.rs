//! Where a new crate gets ovid from. ovid is in no registry, so by default the crate carries the source of
//! the program that wrote it, and builds on any machine.

use std::fs;
use std::path::Path;

use anyhow::Context;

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
        return Ok(Source { dependency: field("path", VENDORED), lock_file, files: vendored() });
    };
    if given.contains("://") {
        // Cargo then refuses a repository that has moved on to an incompatible release.
        let dependency = format!("{}, {}", field("git", given), field("version", env!("CARGO_PKG_VERSION")));
        return Ok(Source { dependency, lock_file, files: Vec::new() });
    }
    let checkout = Path::new(given).canonicalize().ok();
    let checkout = checkout
        .filter(|path| path.join("crates/service/Cargo.toml").exists())
        .with_context(|| format!("--ovid {given}: this is neither a checkout of ovid nor a URL"))?;
    let path = checkout.to_str().context("Cargo needs a path in UTF-8: move the checkout of ovid")?;
    let lock_file = fs::read_to_string(checkout.join("Cargo.lock")).unwrap_or(lock_file);
    Ok(Source { dependency: field("path", path), lock_file, files: Vec::new() })
}

fn vendored() -> Vec<(String, String)> {
    let file = |(name, bytes): &(&str, &[u8])| {
        let text = String::from_utf8_lossy(bytes);
        let text = if name.ends_with("Cargo.toml") { without_tests(&text) } else { text.into_owned() };
        (format!("{VENDORED}/{name}"), text)
    };
    FILES.iter().map(file).collect()
}

/// Removes the tests and examples from a manifest, because their files are not copied.
fn without_tests(manifest: &str) -> String {
    let is_kept = |paragraph: &&str| !paragraph.contains("[[test]]") && !paragraph.contains("[[example]]");
    manifest.split_inclusive("\n\n").filter(is_kept).collect()
}

const VENDORED: &str = "vendor/ovid";
/// The source of the reduced build, which `build.rs` lists.
static FILES: &[(&str, &[u8])] = include!(concat!(env!("OUT_DIR"), "/source.rs"));
