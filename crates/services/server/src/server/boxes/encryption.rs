//! How a running box keeps to the rule of `config/encryption.rs`. Its settings `tls` and `plain` are those
//! with which it has started.

use super::BoxRole;
use crate::config::{BoxSettings, Configuration};
use crate::server::{AnyCore, Server};

impl Server {
    /// Keeps a box from using plaintext outside loopback, unless it has the setting `plain`. Simulated boxes
    /// and lab servers do not call this.
    #[doc(hidden)]
    pub fn require_encryption(&mut self) {
        if let Some(core) = self.core.as_box() {
            core.role.requires_encryption = true;
        }
    }

    /// Whether the host must refuse unencrypted ports and connections outside loopback.
    pub(crate) fn refuses_plaintext(&self) -> bool {
        matches!(&self.core, AnyCore::Box(core) if core.role.requires_encryption && !core.role.at_start.plain)
    }
}

impl BoxRole {
    /// Fails if `configuration` breaks the rule, either after a restart or until then.
    pub(super) fn check_encryption(&self, configuration: &Configuration) -> Result<(), String> {
        if !self.requires_encryption {
            return Ok(());
        }
        let errors = |own: &BoxSettings| {
            configuration.plaintext_errors(self.address, self.place.ip(), own, &self.registry).join("; ")
        };
        let wanted = configuration.settings_of(self.address);
        let after_restart = errors(&wanted);
        if !after_restart.is_empty() {
            return Err(after_restart);
        }
        let BoxSettings { control, tls, plain, .. } = self.at_start.clone();
        let until_restart = BoxSettings { control, tls, plain, ..wanted.clone() };
        if until_restart != wanted && !errors(&until_restart).is_empty() {
            return Err(
                "the configuration needs its new settings \"tls\" or \"plain\", which a reload does not \
                        change: restart the box with it"
                    .to_owned(),
            );
        }
        Ok(())
    }
}
