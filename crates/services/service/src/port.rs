//! A gateway's HTTP port. If the port cannot be opened, the failure is reported and the attempt is repeated.

use std::net::SocketAddr;
use std::time::Duration;

use ovid_agent::time::Time;
use ovid_agent::{HttpSettings, Input, NetworkEvent, Outbox, PortId};

#[derive(Debug, Default)]
pub struct ClientPort {
    at: Option<SocketAddr>,
    settings: HttpSettings,
    is_failing: bool,
    retry_at: Option<Time>,
}

impl ClientPort {
    /// Without an address, no port is opened.
    pub fn new(at: Option<SocketAddr>, settings: HttpSettings) -> Self {
        Self { at, settings, is_failing: false, retry_at: None }
    }

    pub fn is_configured(&self) -> bool {
        self.at.is_some()
    }

    pub(crate) fn needs_token(&self) -> bool {
        self.settings.access.is_limited()
    }

    /// The gateway must pass all its inputs to this method.
    pub fn observe<M>(&mut self, now: Time, input: &Input<'_, M>, out: &mut Outbox<M>) {
        let Some(at) = self.at else { return };
        match input {
            Input::Start => self.retry_at = Some(now),
            Input::Outside(NetworkEvent::Listening { port: PORT, .. }) => self.is_failing = false,
            Input::Outside(NetworkEvent::NotListening { port: PORT, .. }) => {
                (self.is_failing, self.retry_at) = (true, Some(now + RETRY_INTERVAL));
            }
            _ => {}
        }
        if self.retry_at.take_if(|due| *due <= now).is_some() {
            out.serve(PORT, at, self.settings.clone());
        }
    }

    pub fn deadline(&self) -> Option<Time> {
        self.retry_at
    }

    /// The counter that shows a closed port.
    pub fn counter(&self) -> (&'static str, u64) {
        ("port_failing", self.is_failing.into())
    }
}

const PORT: PortId = PortId(1);
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
