//! Follows the files of a server's certificate, key and authority, so that they can be renewed while it runs.
//!
//! **Invariants.** Only files that the server could also start with replace the current ones, so a
//! certificate whose key has not arrived yet does no harm. Open connections are not affected.

use std::fs;
use std::net::IpAddr;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use log::{info, warn};

use super::credentials::Loaded;
use super::names::Hosts;
use crate::config::TlsSettings;

/// A server's certificate and key, and the authority that must have signed other servers' certificates. A
/// clone follows the renewals of its original.
#[derive(Clone, Debug)]
pub struct Credentials {
    settings: TlsSettings,
    folder: PathBuf,
    hosts: Hosts,
    state: Arc<Mutex<State>>,
}

#[derive(Debug)]
struct State {
    loaded: Arc<Loaded>,
    versions: Versions,
    /// The address for which the certificate has been checked.
    at: Option<IpAddr>,
    /// Why the files that are on disk now cannot be used.
    trouble: Option<String>,
}

/// The inode, size and time of change of each file.
type Versions = [Option<(u64, u64, i64, i64)>; 3];

impl Credentials {
    /// Reads the files named in `settings`, relative to `folder`. An error names the invalid file.
    pub fn load(settings: &TlsSettings, folder: &Path) -> anyhow::Result<Self> {
        let (versions, hosts) = (versions(settings, folder), Hosts::default());
        let loaded = Arc::new(Loaded::read(settings, folder, &hosts)?);
        let state = Arc::new(Mutex::new(State { loaded, versions, at: None, trouble: None }));
        Ok(Self { settings: settings.clone(), folder: folder.to_owned(), hosts, state })
    }

    /// Checks that peers will accept this server's certificate at the current time.
    ///
    /// If links are encrypted, the certificate must be signed by the shared authority and be valid for `at`,
    /// the address that peers dial. Otherwise only clients see the certificate. They may trust a different
    /// authority and use a different name, so only the validity period is checked.
    pub fn check(&self, at: IpAddr) -> anyhow::Result<()> {
        self.state().at = Some(at);
        self.current().check(at)
    }

    /// Notes that the host `name` now resolves to `at`. Servers at those addresses may then present a
    /// certificate for `name`.
    pub fn learn(&self, name: &str, at: &[IpAddr]) {
        self.hosts.learn(name, at);
    }

    /// Reads the files again if they have changed. Files that cannot be used are tried again at every call,
    /// because a certificate also becomes valid as time passes.
    pub(in crate::reactor) fn renew(&self) {
        let versions = versions(&self.settings, &self.folder);
        let at = match &*self.state() {
            state if state.versions == versions => return,
            state => state.at,
        };
        let loaded = Loaded::read(&self.settings, &self.folder, &self.hosts);
        let loaded = loaded.and_then(|loaded| at.map_or(Ok(()), |at| loaded.check(at)).map(|()| loaded));
        let mut state = self.state();
        match loaded {
            Ok(loaded) => {
                info!("tls: renewed certificate={}", self.settings.certificate);
                *state = State { loaded: Arc::new(loaded), versions, at, trouble: None };
            }
            Err(error) => {
                // An error about a date contains the current time, so digits are not compared.
                let why = format!("{error:#}");
                let cause: String = why.chars().filter(|character| !character.is_ascii_digit()).collect();
                if state.trouble.as_ref() != Some(&cause) {
                    warn!("tls: the changed files cannot be used, so the old ones stay in use why=\"{why}\"");
                }
                state.trouble = Some(cause);
            }
        }
    }

    pub(in crate::reactor) fn current(&self) -> Arc<Loaded> {
        Arc::clone(&self.state().loaded)
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Follows symbolic links, which is how Kubernetes and Certbot replace files.
fn versions(settings: &TlsSettings, folder: &Path) -> Versions {
    [&settings.certificate, &settings.key, &settings.authority].map(|file| {
        fs::metadata(folder.join(file)).ok().map(|it| (it.ino(), it.len(), it.ctime(), it.ctime_nsec()))
    })
}
