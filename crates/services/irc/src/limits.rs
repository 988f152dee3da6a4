//! Limits on client commands. Some of them are advertised in `RPL_ISUPPORT`.

use crate::wire::LINE_BYTES_MAX;

/// The maximum number of recipients of a message, and of nicknames in a `WHOIS`.
pub(super) const TARGETS_MAX: usize = 4;
/// The maximum number of changes in one `MODE`.
pub(super) const CHANGES_MAX: usize = 20;
/// The maximum size of a `MONITOR` list.
pub(super) const MONITORED_MAX: usize = 100;
/// The maximum number of messages in one `CHATHISTORY` response.
pub(super) const HISTORY_MAX: usize = 100;
pub(super) const USERNAME_BYTES_MAX: usize = 18;
pub(super) const REALNAME_BYTES_MAX: usize = 128;
/// The maximum length of a topic, reason or away message.
pub(super) const TEXT_BYTES_MAX: usize = 390;
const _: () = assert!(TEXT_BYTES_MAX < LINE_BYTES_MAX);
