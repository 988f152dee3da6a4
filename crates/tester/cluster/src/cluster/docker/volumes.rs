//! The named volumes of the test's own containers. All containers that mount one have the same disk.

use super::daemon::{Daemon, Volume, id_of};
use super::{Refusal, Status};

impl Daemon {
    pub(super) fn volume(&self, name: &str) -> Result<&Volume, Refusal> {
        let found = self.volumes.iter().find(|it| it.name == name);
        found.ok_or_else(|| Refusal::Daemon(Status::NotFound, format!("get {name}: no such volume")))
    }

    /// Returns the volume with this name if there is one.
    pub(super) fn create_volume(&mut self, name: Option<String>, labels: Vec<(String, String)>) -> &Volume {
        if let Some(index) = self.volumes.iter().position(|it| Some(&it.name) == name.as_ref()) {
            return &self.volumes[index];
        }
        self.volumes_created += 1;
        let key = id_of(&format!("volume {}", self.volumes_created));
        self.volumes.push(Volume { name: name.unwrap_or(key.clone()), labels, key });
        &self.volumes[self.volumes.len() - 1]
    }

    pub(super) fn remove_volume(&mut self, name: &str) -> Result<(), Refusal> {
        self.volume(name)?;
        if self.present().flat_map(|(_, it)| &it.recipe).any(|it| it.volumes.iter().any(|own| own == name)) {
            return Err(Refusal::Daemon(Status::Conflict, format!("remove {name}: volume is in use")));
        }
        self.volumes.retain(|it| it.name != name);
        Ok(())
    }
}

/// No server has this id.
pub(super) const VOLUMES_DISK: u32 = 0;
