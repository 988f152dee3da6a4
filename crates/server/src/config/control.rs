//! The address of a box's control port, and the detection of conflicts between the ports of boxes.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use ovid_agent::grid::{BoxAddress, hosts};

use super::{BoxSettings, Configuration};

impl BoxSettings {
    /// The address at which clients reach the control port of the box at `on`. A wildcard IP address is
    /// replaced by the box's own.
    pub fn control_of(&self, on: BoxAddress) -> Option<SocketAddr> {
        let control = self.control?;
        let ip = if control.ip().is_unspecified() { on.ip() } else { control.ip() };
        Some(SocketAddr::new(ip, control.port()))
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
    let mut taken: BTreeMap<SocketAddr, String> =
        boxes.iter().map(|on| (on.socket(), format!("the box {on} itself"))).collect();
    let mut conflicts = Vec::new();
    for on in boxes {
        let settings = configuration.settings_of(on);
        let http = settings.http.as_ref().map(|http| http.reached_at(on));
        for (setting, at) in [("control", settings.control_of(on)), ("http", http)] {
            let Some(at) = at else { continue };
            let Some(other) = taken.get(&at) else {
                taken.insert(at, format!("the {setting} port of box {on}"));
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
