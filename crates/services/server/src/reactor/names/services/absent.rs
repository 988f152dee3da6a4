//! Replaces `dns.rs` in a build without the feature `full`.

use std::io;

use ovid_agent::text::needs_feature;

pub(super) fn find(_service: &str, _domain: &str) -> io::Result<Vec<(String, u16)>> {
    Err(io::Error::other(needs_feature("lookups of SRV records", "full")))
}
