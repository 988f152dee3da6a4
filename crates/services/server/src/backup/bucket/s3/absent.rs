//! Replaces `s3.rs` in a build without the feature `s3`.

use anyhow::bail;
use ovid_agent::text::needs_feature;

use super::Store;

pub(super) fn open(
    _bucket: &str,
    _prefix: &str,
    _log: &str,
    _env_var: impl Fn(&str) -> Option<String>,
) -> anyhow::Result<Box<dyn Store>> {
    bail!(needs_feature("backups in S3", "s3"))
}
