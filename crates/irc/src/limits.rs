//! What the commands of a client may contain at most. Clients learn some of these limits from `RPL_ISUPPORT`.

use crate::wire::LINE_BYTES_MAX;

/// The receivers of one message, and the nicknames of one `WHOIS`.
pub(super) const TARGETS_MAX: usize = 4;
/// The changes of one `MODE`.
pub(super) const CHANGES_MAX: usize = 20;
/// The nicknames that a client can watch.
pub(super) const WATCHED_MAX: usize = 100;
/// The messages of one request for a history.
pub(super) const HISTORY_MAX: usize = 100;
pub(super) const USERNAME_BYTES_MAX: usize = 18;
pub(super) const REALNAME_BYTES_MAX: usize = 128;
/// A topic, reason or away message.
pub(super) const TEXT_BYTES_MAX: usize = 390;
const _: () = assert!(TEXT_BYTES_MAX < LINE_BYTES_MAX);
