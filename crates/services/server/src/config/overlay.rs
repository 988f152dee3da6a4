//! The `overlay` attribute, which makes an agent join an overlay: a network in which each member connects to
//! only a few others.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use ovid_agent::grid::BoxAddress;
use ovid_agent::{Attrs, Mistake, Port};
use ovid_overlay::{MemberSettings, Options};
use serde::de::DeserializeOwned;
use serde_json::Value;

use super::OVERLAY_ATTR;

/// The overlay that an agent joins.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct OverlayChoice {
    /// The settings with which the agent joins the overlay.
    pub settings: MemberSettings,
    /// The routes that broadcast to all other agents on the overlay, each with its destination port.
    pub routes: BTreeMap<String, Port>,
}

/// The overlays that listen on each address of each box. Several overlays can share an address.
#[derive(Debug, Default)]
pub(super) struct OverlayPorts(BTreeMap<(BoxAddress, SocketAddr), Vec<OverlayUser>>);

#[derive(Debug)]
struct OverlayUser {
    agent: String,
    overlay: String,
    tls: bool,
}

impl OverlayPorts {
    /// Registers the overlay of an agent that runs on the box at `on`. Fails if it conflicts with another
    /// overlay at the same address.
    pub(super) fn add(&mut self, agent: &str, on: BoxAddress, choice: &OverlayChoice) -> Result<(), Mistake> {
        let MemberSettings { at, overlay, tls, .. } = &choice.settings;
        if at.port() == 0 {
            return Ok(());
        }
        let there = self.0.entry((on, *at)).or_default();
        if let Some(OverlayUser { agent, .. }) = there.iter().find(|other| other.overlay == *overlay) {
            let what = format!(
                "{agent:?} is already on the overlay {overlay:?} at {at}: choose a different \"at\", or \
                 change \"name\" to join a different overlay"
            );
            return Err(Mistake::in_attr(OVERLAY_ATTR, what));
        }
        if let Some(OverlayUser { agent, .. }) = there.iter().find(|other| other.tls != *tls) {
            let what = format!("{agent:?} shares the address {at}, so \"tls\" has to be the same for both");
            return Err(Mistake::in_attr(OVERLAY_ATTR, what));
        }
        there.push(OverlayUser { agent: agent.to_owned(), overlay: overlay.clone(), tls: *tls });
        Ok(())
    }
}

const NAMES: &str = "at, join, routes, name, advertise, tls, message_bytes_max, active_size, passive_size, arwl, prwl, \
                     k_active, k_passive, shuffle_period_ms, keep_alive_ms, timeout_ms, optimise_period_ms";

impl OverlayChoice {
    /// The overlay that an agent's attributes select; `None` if there is none. `tls` is the default of that
    /// field.
    pub(crate) fn of(attrs: &Attrs, tls: bool) -> Result<Option<Self>, Mistake> {
        let Some(value) = attrs.0.get(OVERLAY_ATTR) else { return Ok(None) };
        let Value::Object(fields) = value else {
            let what =
                format!("expected {{\"at\": \"<ip>:<port>\", \"routes\": {{...}}, ...}}, found {value}");
            return Err(Mistake::in_attr(OVERLAY_ATTR, what));
        };
        let missing = |name| invalid(name, "is required");
        let at: SocketAddr = field("at", fields.get("at").ok_or_else(|| missing("at"))?)?;
        let (mut settings, mut routes) = (MemberSettings { tls, ..MemberSettings::new(at) }, BTreeMap::new());
        for (name, value) in fields {
            let Options {
                active_size,
                passive_size,
                arwl,
                prwl,
                k_active,
                k_passive,
                shuffle_period,
                keep_alive,
                timeout,
                optimise_period,
                ..
            } = &mut settings.options;
            match name.as_str() {
                "at" => {}
                "join" => settings.contacts = field::<Vec<BoxAddress>>(name, value)?,
                "routes" => {
                    let ports: BTreeMap<String, u16> = field(name, value)?;
                    routes = ports.into_iter().map(|(name, port)| (name, Port(port))).collect();
                }
                "name" => settings.overlay = field(name, value)?,
                "advertise" => settings.advertise = Some(field(name, value)?),
                "tls" => settings.tls = field(name, value)?,
                "message_bytes_max" => settings.message_bytes_max = field(name, value)?,
                "active_size" => *active_size = field(name, value)?,
                "passive_size" => *passive_size = field(name, value)?,
                "arwl" => *arwl = field(name, value)?,
                "prwl" => *prwl = field(name, value)?,
                "k_active" => *k_active = field(name, value)?,
                "k_passive" => *k_passive = field(name, value)?,
                "shuffle_period_ms" => *shuffle_period = ms(name, value)?,
                "keep_alive_ms" => *keep_alive = ms(name, value)?,
                "timeout_ms" => *timeout = ms(name, value)?,
                "optimise_period_ms" => *optimise_period = ms(name, value)?,
                _ => return Err(invalid(name, format!("unknown field; expected one of {NAMES}"))),
            }
        }
        if routes.is_empty() {
            return Err(missing("routes"));
        }
        if let Some((name, _)) = routes.iter().find(|(_, port)| **port == Port::LOG) {
            return Err(invalid(
                "routes",
                format!("{name}: port {} is reserved for replicated logs", Port::LOG),
            ));
        }
        settings.check().map_err(|what| Mistake::in_attr(OVERLAY_ATTR, what))?;
        Ok(Some(Self { settings, routes }))
    }
}

fn invalid(name: &str, what: impl Into<String>) -> Mistake {
    let mut mistake = Mistake::in_attr(OVERLAY_ATTR, what);
    mistake.field.push(name.to_owned());
    mistake
}

fn field<T: DeserializeOwned>(name: &str, value: &Value) -> Result<T, Mistake> {
    serde_json::from_value(value.clone()).map_err(|error| invalid(name, format!("{error}, found {value}")))
}

fn ms(name: &str, value: &Value) -> Result<Duration, Mistake> {
    field(name, value).map(Duration::from_millis)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn choice(json: &str) -> Result<Option<OverlayChoice>, String> {
        let attrs: Attrs = serde_json::from_str(json).expect("JSON");
        OverlayChoice::of(&attrs, false).map_err(|mistake| mistake.to_string())
    }

    #[test]
    fn an_overlay_has_an_address_and_routes() {
        let json = r#"{"overlay": {"at": "127.0.0.1:1", "join": ["a.example:2"], "routes": {"peers": 3}, "active_size": 4}}"#;
        let choice = choice(json).expect("valid").expect("there is one");
        assert_eq!(choice.routes, BTreeMap::from([("peers".to_owned(), Port(3))]));
        assert_eq!(choice.settings.contacts.len(), 1);
        assert_eq!(choice.settings.options.active_size, 4);
        assert_eq!(OverlayChoice::of(&Attrs::default(), false), Ok(None));
    }

    #[test]
    fn errors_name_their_field() {
        for (json, field) in [
            (r#"{"overlay": 1}"#, "attrs.overlay: expected"),
            (r#"{"overlay": {"routes": {"peers": 1}}}"#, "attrs.overlay.at: is required"),
            (r#"{"overlay": {"at": "127.0.0.1:1"}}"#, "attrs.overlay.routes: is required"),
            (
                r#"{"overlay": {"at": "127.0.0.1:1", "routes": {"a": 1}, "jion": []}}"#,
                "attrs.overlay.jion: unknown",
            ),
            (
                r#"{"overlay": {"at": "127.0.0.1:1", "routes": {"a": 1}, "join": ["x"]}}"#,
                "attrs.overlay.join: ",
            ),
            (r#"{"overlay": {"at": "0.0.0.0:1", "routes": {"a": 1}}}"#, "attrs.overlay: others cannot reach"),
            (
                r#"{"overlay": {"at": "127.0.0.1:1", "routes": {"a": 1}, "k_active": 9}}"#,
                "attrs.overlay: k_active",
            ),
        ] {
            let error = choice(json).expect_err(json);
            assert!(error.starts_with(field), "{json}: {error}");
        }
    }
}
