//! The address of a box's control port, and the detection of conflicts between the ports of boxes.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use ovid_agent::grid::{BoxAddress, hosts};
use ovid_agent::hash::{fnv, scramble};
use serde_json::Value;

use super::{BoxSettings, CONTROL_PORT_ABOVE, Configuration};

impl BoxSettings {
    /// The address at which clients reach the control port of the box at `on`. A wildcard IP address is
    /// replaced by the box's own.
    pub fn control_of(&self, on: BoxAddress) -> Option<SocketAddr> {
        let control = self.control?;
        let ip = if control.ip().is_unspecified() { on.ip() } else { control.ip() };
        Some(SocketAddr::new(ip, control.port()))
    }

    /// The fallback address for the control port of the box at `on`, used if the default address is taken.
    /// `None` if the settings specify a non-default address or disable the control port.
    #[doc(hidden)]
    pub fn spare_control_of(&self, on: BoxAddress) -> Option<SocketAddr> {
        (self.control == Some(default_of(on))).then(|| spare_of(on))
    }
}

impl Configuration {
    /// Whether the configuration needs the default control address of the box at `on` for something else on
    /// the same machine: a box's own address, a control or HTTP port, or an address in an agent's attributes.
    #[doc(hidden)]
    pub fn needs_default_control_port(&self, on: BoxAddress) -> bool {
        let control = default_of(on);
        let clashes =
            |at: SocketAddr| at == control || (at.port() == control.port() && at.ip().is_unspecified());
        let is_near = |other: BoxAddress| other.ip() == on.ip() || loopback_of(other).is_some();
        let settings = self.settings.iter().filter(|(other, _)| is_near(**other));
        let ports = settings.flat_map(|(other, settings)| {
            let control = settings.control.filter(|at| *at != default_of(*other));
            [control, settings.http.as_ref().map(|http| http.at)]
        });
        let agents = self.agents.values().filter(|entry| is_near(entry.on));
        // A box on loopback keeps its default control port, as in all earlier versions. A matching address in
        // the file may therefore be a reference to that control port rather than a conflict.
        loopback_of(on).is_none()
            && (ports.flatten().chain(self.boxes().into_iter().map(BoxAddress::socket)).any(clashes)
                || agents.flat_map(|entry| entry.attrs.0.values()).any(|value| mentions(value, &clashes)))
    }
}

/// The default address of the control port of the box at `on`.
pub(super) fn default_of(on: BoxAddress) -> SocketAddr {
    let ip = loopback_of(on).unwrap_or(Ipv4Addr::LOCALHOST.into());
    on.port().checked_add(CONTROL_PORT_ABOVE).map_or_else(|| spare_of(on), |port| SocketAddr::new(ip, port))
}

/// The fallback address of a control port. Its IP address is in 127.128.0.0/9 and is a hash of the box's
/// address, so that boxes on one machine do not collide. Its port number is the box's own: since the box
/// holds that port, no other program can have bound it on the wildcard address.
fn spare_of(on: BoxAddress) -> SocketAddr {
    let [b, c, d, ..] = scramble(fnv(&on.to_string())).to_be_bytes();
    SocketAddr::new(Ipv4Addr::new(127, b | 128, c, d.clamp(1, 254)).into(), on.port())
}

/// The box's IP address, if it is on loopback.
fn loopback_of(on: BoxAddress) -> Option<IpAddr> {
    match hosts::name_of(on.ip()) {
        Some(name) if hosts::is_localhost(&name) => Some(Ipv4Addr::LOCALHOST.into()),
        _ => Some(on.ip()).filter(IpAddr::is_loopback),
    }
}

fn mentions(value: &Value, is_wanted: &impl Fn(SocketAddr) -> bool) -> bool {
    match value {
        Value::String(text) => text.parse().is_ok_and(is_wanted),
        Value::Array(values) => values.iter().any(|value| mentions(value, is_wanted)),
        Value::Object(members) => members.values().any(|value| mentions(value, is_wanted)),
        _ => false,
    }
}

/// A control or HTTP port whose address is already taken by another port in the configuration.
pub(super) struct Conflict {
    pub(super) on: BoxAddress,
    /// The setting that names the port: `control` or `http`.
    pub(super) setting: &'static str,
    /// The error message, including the remedy.
    pub(super) what: String,
}

/// Finds all control and HTTP ports whose address is already taken by another port in the configuration.
pub(super) fn conflicts(
    configuration: &Configuration,
    boxes: impl Iterator<Item = BoxAddress>,
) -> Vec<Conflict> {
    let boxes: Vec<BoxAddress> = boxes.collect();
    // Each machine has its own loopback interface, so a loopback address is paired with the box's host.
    let place = |on: BoxAddress, at: SocketAddr| {
        (at, (at.ip().is_loopback() && loopback_of(on).is_none()).then(|| on.ip()))
    };
    let mut taken: BTreeMap<_, String> =
        boxes.iter().map(|on| (place(*on, on.socket()), format!("the box {on} itself"))).collect();
    let mut conflicts = Vec::new();
    for on in boxes {
        let settings = configuration.settings_of(on);
        let http = settings.http.as_ref().map(|http| http.reached_at(on));
        // If a box is not on loopback, its default control port cannot conflict, because the box would switch
        // to the fallback address. See `needs_default_control_port`.
        let control = settings.control_of(on).filter(|at| loopback_of(on).is_some() || *at != default_of(on));
        for (setting, at) in [("control", control), ("http", http)] {
            let Some(at) = at else { continue };
            let Some(other) = taken.get(&place(on, at)) else {
                taken.insert(place(on, at), format!("the {setting} port of box {on}"));
                continue;
            };
            let remedy = match setting {
                "control" => {
                    "in an entry of type \"box\", set \"control\" to another address, or to false to disable it"
                }
                _ => "choose another port",
            };
            let at = hosts::shown(at);
            let what = format!("the {setting} port {at} of box {on} is taken by {other}; {remedy}");
            conflicts.push(Conflict { on, setting, what });
        }
    }
    conflicts
}

#[cfg(test)]
mod tests {
    use super::super::{Format, read};
    use super::*;

    const ONE: &str = "10.0.0.1:4000";

    /// A configuration with boxes on two machines. `one` and `two` are their settings.
    fn configuration(one: &str, two: &str) -> Configuration {
        let text = format!(
            r#"{{"s": {{"type": "box", "box": "{ONE}", "attrs": {{{one}}}}},
                "t": {{"type": "box", "box": "10.0.0.2:4000", "attrs": {{{two}}}}}}}"#
        );
        read(&text, Format::Json, &ovid_agent::Registry::empty()).expect("valid")
    }

    fn on(text: &str) -> BoxAddress {
        BoxAddress::read(text).expect("an address")
    }

    #[test]
    fn every_box_has_a_control_port_on_loopback_and_a_spare_address_of_its_own() {
        assert_eq!(default_of(on(ONE)).to_string(), "127.0.0.1:14000");
        let boxes = [ONE, "10.0.0.2:4000", "[fd00::1]:4000", "store.example:4000", "10.0.0.1:60000"].map(on);
        let spares = std::collections::BTreeSet::from(boxes.map(spare_of));
        assert_eq!(spares.len(), boxes.len());
        assert!(spares.into_iter().chain(boxes.map(default_of)).all(|at| at.ip().is_loopback()));
    }

    #[test]
    fn boxes_on_different_machines_may_use_the_same_loopback_addresses() {
        let settings = r#""control": "127.0.0.1:7000", "http": "127.0.0.1:8080""#;
        assert_eq!(configuration(settings, settings).settings_of(on(ONE)).spare_control_of(on(ONE)), None);
    }

    #[test]
    fn the_default_gives_way_to_a_port_that_the_file_names_for_the_same_machine() {
        let is_needed = |one, two| configuration(one, two).needs_default_control_port(on(ONE));
        assert!(is_needed(r#""http": "127.0.0.1:14000""#, "") && is_needed(r#""http": "0.0.0.0:14000""#, ""));
        assert!(!is_needed("", "") && !is_needed("", r#""http": "127.0.0.1:14000""#));
        assert!(mentions(&serde_json::json!({"a": [1, "0.0.0.0:14000"]}), &|at| at.port() == 14_000));
    }

    /// Earlier versions refuse a configuration that names one control address for several boxes.
    #[test]
    fn a_reload_does_not_spell_out_the_default() {
        let line = configuration("", r#""control": false"#).to_line();
        assert!(!line.contains("14000") && line.contains(r#""control":false"#), "{line}");
    }
}
