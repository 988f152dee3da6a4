//! The set of a daemon's overlays (gossiperl's term for clusters), and the actions that the daemon performs
//! for them.

use std::collections::VecDeque;
use std::net::SocketAddr;

use ovid_agent::sorted::SortedMap;
use ovid_agent::time::Time;
use ovid_agent::{HttpRequest, HttpResponse};
use serde::{Deserialize, Serialize};
use thiserror::Error;

use super::access::{Access, check_token};
use crate::daemon::gossiperl::channel::{Datagram, Host};
use crate::daemon::gossiperl::cipher::Nonces;
use crate::daemon::gossiperl::clients::{Happened, LocalClients};
use crate::daemon::gossiperl::overlay::{Overlay, Protocol};
use crate::daemon::gossiperl::settings::Settings;

/// An action for the daemon to perform.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Output {
    /// Send a datagram from the overlay's port.
    Datagram { overlay: String, datagram: Datagram },
    /// Reports a published message or a membership change. In an overlay with the native protocol, the daemon
    /// forwards a published message to the other members.
    Happened { overlay: String, happened: Happened },
    /// Bind a new overlay's sockets at [`Settings::addresses`]. If the setting `iface` names an interface,
    /// use that interface's first address instead of the setting `ip`. If binding fails, call
    /// [`Overlays::failed`] to get the response for the client.
    Open { overlay: String, settings: Box<Settings> },
    /// Close the port of a removed overlay.
    Close { overlay: String },
    /// Persist [`Overlays::saved`] so that it survives a restart.
    Save,
    /// Reload the configuration.
    Reload,
}

/// The persisted form of the overlays.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Saved(SortedMap<String, SavedOverlay>);

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct SavedOverlay {
    token: String,
    protocol: Protocol,
    settings: Settings,
    /// Whether the overlay came from the daemon's configuration. If so, it exists after a restart only if it
    /// is still in the configuration.
    #[serde(default)]
    configured: bool,
}

/// Why an overlay cannot be added.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub(crate) enum AddError {
    #[error("an overlay with this name already exists")]
    Present,
    #[error("the port {0} is used by the overlay {1}")]
    PortTaken(u16, String),
    #[error("a name must have 1 to 64 characters and no control characters")]
    Name,
    #[error("this daemon has too many overlays")]
    TooMany,
}

impl AddError {
    /// The HTTP status for this error.
    pub(crate) fn status(&self) -> u16 {
        if *self == Self::TooMany { 507 } else { 409 }
    }
}

/// The overlays of a daemon.
#[derive(Debug)]
pub(crate) struct Overlays {
    overlays: SortedMap<String, Entry>,
    pub(super) access: Access,
    pub(super) nonces: Nonces,
    host: Host,
    outputs: VecDeque<Output>,
}

#[derive(Debug)]
struct Entry {
    token: String,
    protocol: Protocol,
    /// Whether the overlay comes from the daemon's configuration.
    is_configured: bool,
    overlay: Overlay,
}

const OVERLAYS_MAX: usize = 64;
const NAME_CHARACTERS_MAX: usize = 64;

impl Overlays {
    pub(crate) fn new(access: Access, mut host: Host) -> Self {
        let nonces = Nonces::new(&host.secret, &mut host.rng);
        Self { overlays: SortedMap::new(), access, nonces, host, outputs: VecDeque::new() }
    }

    /// Restores the overlays after a restart. Overlays that already exist keep their settings and get their
    /// previous tokens back.
    pub(crate) fn restore(&mut self, now: Time, Saved(overlays): Saved) {
        for (name, SavedOverlay { token, protocol, settings, configured }) in overlays {
            let added = match protocol {
                Protocol::Gossiperl if !configured => self.insert(now, &name, settings, protocol),
                // Do not create an overlay that came from the daemon's configuration. If it is still
                // configured, it already exists.
                _ => Ok(String::new()),
            };
            if let Err(error) = added
                && error != AddError::Present
            {
                log::warn!("gossiperl: the overlay {name} is not restored: {error}");
            }
            if let Some(entry) = self.overlays.get_mut(&name) {
                entry.token = token;
            }
        }
    }

    pub(crate) fn saved(&self) -> Saved {
        let saved = |(name, entry): (&String, &Entry)| {
            let (token, settings) = (entry.token.clone(), entry.overlay.settings().clone());
            let (protocol, configured) = (entry.protocol, entry.is_configured);
            (name.clone(), SavedOverlay { token, protocol, settings, configured })
        };
        Saved(self.overlays.iter().map(saved).collect())
    }

    /// Adds an overlay, and returns its token.
    pub(crate) fn insert(
        &mut self,
        now: Time,
        name: &str,
        settings: Settings,
        protocol: Protocol,
    ) -> Result<String, AddError> {
        if self.overlays.contains_key(name) {
            return Err(AddError::Present);
        }
        let length = name.chars().count();
        if !(1..=NAME_CHARACTERS_MAX).contains(&length) || name.contains(char::is_control) {
            return Err(AddError::Name);
        }
        if self.overlays.len() >= OVERLAYS_MAX {
            return Err(AddError::TooMany);
        }
        let is_taken = |settings: &Settings, other: &Settings| {
            let is_any = settings.ip.is_unspecified() || other.ip.is_unspecified();
            settings.port == other.port && (is_any || settings.ip == other.ip)
        };
        if let Some((other, _)) =
            self.overlays.iter().find(|(_, entry)| is_taken(&settings, entry.overlay.settings()))
        {
            return Err(AddError::PortTaken(settings.port, other.clone()));
        }
        let token = self.nonces.uuid();
        let secret = [self.nonces.bytes(), self.nonces.bytes()].concat();
        let host = Host {
            calendar: self.host.calendar.clone(),
            rng: self.host.rng.fork(),
            secret: secret.try_into().expect("two times 16 bytes"),
        };
        let (overlay, settings) = (Overlay::new(now, settings.clone(), protocol, host), Box::new(settings));
        let is_configured = protocol == Protocol::Own;
        let entry = Entry { token: token.clone(), protocol, is_configured, overlay };
        self.overlays.insert(name.to_owned(), entry);
        self.push(Output::Open { overlay: name.to_owned(), settings });
        self.push(Output::Save);
        Ok(token)
    }

    /// Marks an overlay as part of the daemon's configuration, so that clients cannot change it.
    pub(crate) fn set_configured(&mut self, name: &str) {
        if let Some(entry) = self.overlays.get_mut(name) {
            entry.is_configured = true;
        }
    }

    pub(crate) fn is_configured(&self, name: &str) -> bool {
        self.overlays.get(name).is_some_and(|entry| entry.is_configured)
    }

    /// Tells an overlay's other daemons that this daemon is leaving, then removes the overlay.
    pub(crate) fn remove(&mut self, now: Time, name: &str) {
        let Some(Entry { mut overlay, .. }) = self.overlays.remove(name) else {
            return;
        };
        overlay.leave(now);
        while let Some(datagram) = overlay.next_datagram() {
            self.push(Output::Datagram { overlay: name.to_owned(), datagram });
        }
        self.push(Output::Close { overlay: name.to_owned() });
        self.push(Output::Save);
    }

    /// Removes an overlay whose port could not be opened. Returns the response for the client that added it.
    pub(crate) fn failed(&mut self, name: &str, why: &str) -> HttpResponse {
        self.overlays.remove(name);
        // An overlay can have two ports. Close the other one, in case it was opened.
        self.push(Output::Close { overlay: name.to_owned() });
        self.push(Output::Save);
        HttpResponse::error(500, format!("the overlay {name} cannot be started: {why}"))
    }

    /// Applies new settings to an overlay.
    pub(crate) fn configure(&mut self, now: Time, name: &str, settings: Settings) {
        if let Some(overlay) = self.get_mut(name) {
            overlay.configure(now, settings);
            self.push(Output::Save);
        }
    }

    pub(crate) fn get(&self, name: &str) -> Option<&Overlay> {
        self.overlays.get(name).map(|entry| &entry.overlay)
    }

    pub(crate) fn get_mut(&mut self, name: &str) -> Option<&mut Overlay> {
        self.overlays.get_mut(name).map(|entry| &mut entry.overlay)
    }

    /// The local clients of each overlay, with the overlay's name.
    pub(in crate::daemon) fn clients(&mut self) -> impl Iterator<Item = (&String, &mut LocalClients)> {
        self.overlays.iter_mut().map(|(name, entry)| (name, entry.overlay.clients()))
    }

    /// Handles a datagram received on an overlay's port. Returns whether it was a gossiperl packet.
    pub(crate) fn datagram(&mut self, now: Time, overlay: &str, from: SocketAddr, bytes: &[u8]) -> bool {
        self.get_mut(overlay).is_some_and(|overlay| overlay.datagram(now, from, bytes))
    }

    pub(crate) fn timeout(&mut self, now: Time) {
        for Entry { overlay, .. } in self.overlays.values_mut() {
            overlay.timeout(now);
        }
    }

    /// When to call [`Self::timeout`] next.
    pub(crate) fn deadline(&self) -> Option<Time> {
        self.overlays.values().filter_map(|entry| entry.overlay.deadline()).min()
    }

    /// Takes the next action for the daemon to perform.
    pub(crate) fn next_output(&mut self) -> Option<Output> {
        self.outputs.pop_front().or_else(|| {
            self.overlays.iter_mut().find_map(|(name, Entry { overlay, .. })| {
                let name = || name.clone();
                let datagram = overlay.next_datagram();
                let datagram = datagram.map(|datagram| Output::Datagram { overlay: name(), datagram });
                datagram.or_else(|| {
                    let happened = overlay.next_happened();
                    happened.map(|happened| Output::Happened { overlay: name(), happened })
                })
            })
        })
    }

    pub(super) fn push(&mut self, output: Output) {
        self.outputs.push_back(output);
    }

    /// Checks whether a request may change an overlay.
    pub(super) fn check_changeable(&mut self, request: &HttpRequest, name: &str) -> Result<(), HttpResponse> {
        self.authorized(request, name)?;
        let why = "this overlay is part of the daemon's configuration, and can only be changed there";
        if self.is_configured(name) { Err(HttpResponse::error(409, why)) } else { Ok(()) }
    }

    /// Returns the overlay `name` if the request has its token.
    pub(super) fn authorized(
        &mut self,
        request: &HttpRequest,
        name: &str,
    ) -> Result<&mut Overlay, HttpResponse> {
        let entry = self.overlays.get_mut(name);
        let entry = entry.ok_or_else(|| HttpResponse::error(404, "there is no overlay of this name"))?;
        check_token(request, name, &entry.token)?;
        Ok(&mut entry.overlay)
    }

    pub(super) fn names(&self) -> Vec<&String> {
        self.overlays.keys().collect()
    }

    pub(super) fn tokens_by_name(&self) -> impl Iterator<Item = (&String, &String)> {
        self.overlays.iter().map(|(name, entry)| (name, &entry.token))
    }

    pub(super) fn unix_seconds(&self, now: Time) -> u64 {
        self.host.calendar.unix_ms(now) / 1_000
    }
}
