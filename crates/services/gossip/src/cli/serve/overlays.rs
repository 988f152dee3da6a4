//! The clusters that `ovid gossip serve` joins. Its flags call them overlays. The top-level flags configure
//! the first cluster, and each `--also` adds another. Every cluster has its own port and key.

use std::fs;
use std::io::Write as _;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::str::FromStr;

use anyhow::{Context as _, bail};
use clap::ValueEnum;
use ovid_agent::sorted::SortedMap;
use ovid_grid::daemon::multicast_interface;
use ovid_grid::grid::random_bytes;
use serde_json::{Value, json};

use crate::daemon::{Key, check_overlay_name};

/// The command-line settings of one cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct OverlayOptions {
    pub(super) name: String,
    pub(super) port: u16,
    pub(super) join: Vec<String>,
    /// The key, or the path of a file containing it.
    pub(super) key: Option<String>,
    pub(super) wire: Wire,
    pub(super) secret: Option<String>,
    pub(super) lan: bool,
}

/// The protocol that the members of a cluster use with each other.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub(super) enum Wire {
    #[default]
    Ovid,
    Gossiperl,
}

/// A cluster's key and its storage location.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct FoundKey {
    pub(super) text: String,
    /// Where the key is saved for the next start.
    pub(super) file: PathBuf,
}

/// The name of the key file if the daemon belongs to a single cluster. With several clusters, each file name
/// includes the cluster's name.
const KEY_FILE: &str = "gossip.key";
/// The multicast group for discovery on the local network.
const DISCOVERY: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::new(239, 192, 79, 46)), 7947);

impl FromStr for OverlayOptions {
    type Err = String;

    /// Parses `NAME,port=PORT`, optionally followed by other settings.
    fn from_str(text: &str) -> Result<Self, String> {
        let mut parts = text.split(',');
        let name = parts.next().unwrap_or_default().to_owned();
        check_overlay_name(&name)?;
        let (mut join, mut given, mut lan) = (Vec::new(), SortedMap::new(), false);
        for part in parts {
            match part.split_once('=') {
                Some(("join", contact)) => join.push(contact.to_owned()),
                Some((setting @ ("port" | "key" | "wire" | "secret"), value)) => {
                    if given.insert(setting, value).is_some() {
                        return Err(format!("{setting} is given twice"));
                    }
                }
                None if part == "lan" => lan = true,
                _ => {
                    return Err(format!(
                        "{part:?} is not a valid setting: expected port=PORT, join=HOST, key=KEY, lan, \
                         wire=gossiperl or secret=TEXT; put a key that contains a comma in a file"
                    ));
                }
            }
        }
        let port = given.get("port").ok_or_else(|| {
            format!(
                "the cluster {name} needs a port of its own, the same on all hosts, such as {name},port=7956"
            )
        })?;
        let port = port
            .parse()
            .ok()
            .filter(|port| *port > 0)
            .ok_or_else(|| format!("{port:?} is not a valid port"))?;
        let wire = given.get("wire").map_or(Ok(Wire::Ovid), |wire| Wire::from_str(wire, false));
        let wire = wire.map_err(|_| "wire must be ovid or gossiperl".to_owned())?;
        let text = |setting: &str| given.get(setting).map(|text| (*text).to_owned());
        Ok(Self { name, port, join, key: text("key"), wire, secret: text("secret"), lan })
    }
}

impl OverlayOptions {
    /// This cluster's section of the daemon's configuration.
    pub(super) fn to_json(&self, key: &str, at: SocketAddr, advertised: SocketAddr, moves: bool) -> Value {
        let mut overlay = json!({
            "name": self.name,
            "at": at,
            "advertise": advertised,
            "moves": moves,
            "wire": if self.wire == Wire::Gossiperl { "gossiperl" } else { "own" },
            "key": key,
            "secret": self.secret,
            "join": self.join,
        });
        if self.lan {
            overlay["discovery"] = DISCOVERY.to_string().into();
            overlay["discovery_interface"] = multicast_interface(advertised.ip()).into();
        }
        overlay
    }

    /// The contacts that are given by address. Host names are not resolved, because that can take seconds.
    pub(super) fn contact_ips(&self) -> impl Iterator<Item = IpAddr> {
        self.join.iter().filter_map(|contact| {
            let with_port = contact.parse().map(|at: SocketAddr| at.ip());
            with_port.or_else(|_| contact.trim_matches(['[', ']']).parse()).ok()
        })
    }

    /// The options with which another host joins this cluster: top-level flags if `is_first`, otherwise
    /// `--also`.
    pub(super) fn join_line(&self, advertised: SocketAddr, key: &str, is_first: bool) -> String {
        let Self { name, port, secret, .. } = self;
        let (ip, is_gossiperl) = (advertised.ip(), self.wire == Wire::Gossiperl);
        if !is_first {
            let wire = if is_gossiperl { ",wire=gossiperl" } else { "" };
            let secret = if secret.is_some() { ",secret=$SECRET" } else { "" };
            return format!("--also {name},port={port},join={ip},key={key}{wire}{secret}");
        }
        let name = if name == "default" { String::new() } else { format!("--overlay {name} ") };
        let secret = if secret.is_some() { " --secret \"$SECRET\"" } else { "" };
        match port {
            _ if is_gossiperl => {
                format!("{name}--wire gossiperl --port {port} --join {ip} --key {key}{secret}")
            }
            7946 if advertised.port() == 7946 => format!("{name}--join {ip} --key {key}"),
            _ => format!("{name}--join {advertised} --key {key}"),
        }
    }

    /// Returns the key given on the command line, else the key saved by the previous run, else a new key.
    fn find_key(&self, folder: &Path, is_first: bool, is_alone: bool) -> anyhow::Result<FoundKey> {
        // gossiperl, an older gossip daemon, uses a different key format, so its key has a separate file.
        let is_own = self.wire == Wire::Ovid;
        let kind = if is_own { "gossip" } else { "gossiperl" };
        let own = folder.join(format!("{kind}-{}.key", self.name));
        let shared = folder.join(KEY_FILE);
        let stored = fs::read_to_string(&own);
        let file = if is_alone && is_own && stored.is_err() { shared.clone() } else { own };
        let stored =
            stored.or_else(|error| if is_first && is_own { fs::read_to_string(&shared) } else { Err(error) });
        let text = match &self.key {
            Some(given) => self.read_key(given)?,
            None => match stored {
                Ok(text) => text,
                Err(_) if !self.join.is_empty() => {
                    let (option, name) = if is_first {
                        ("--key KEY or set `encrypt`", KEY_FILE)
                    } else {
                        ("key=KEY", "its data folder")
                    };
                    bail!(
                        "joining needs the key of the cluster: pass {option}; the first host has saved \
                         the key in {name}"
                    )
                }
                Err(_) => Key::new(random_bytes()?).to_text(),
            },
        };
        let text = match self.wire {
            Wire::Ovid => {
                Key::read(&text).with_context(|| format!("the key of the cluster {}", self.name))?.to_text()
            }
            Wire::Gossiperl => text.trim_end_matches(['\r', '\n']).to_owned(),
        };
        Ok(FoundKey { text, file })
    }

    /// Reads a key argument, which is either the key itself or a file path.
    fn read_key(&self, given: &str) -> anyhow::Result<String> {
        let is_key = match self.wire {
            Wire::Ovid => Key::read(given).is_ok(),
            // gossiperl accepts any string as a key.
            Wire::Gossiperl => !given.starts_with(['/', '.']) && !Path::new(given).is_file(),
        };
        if is_key {
            return Ok(given.to_owned());
        }
        // The error does not quote the argument, which may be a key with one wrong character.
        let name = &self.name;
        fs::read_to_string(given).with_context(|| {
            format!("the key given for the cluster {name} is neither a key nor a file with one")
        })
    }
}

/// Rejects clusters whose names or ports conflict.
pub(super) fn check(overlays: &[OverlayOptions]) -> anyhow::Result<()> {
    for (index, one) in overlays.iter().enumerate() {
        if overlays.iter().any(|other| other.lan) && one.port == DISCOVERY.port() {
            bail!("the cluster {} needs another port: {} is used by --lan", one.name, one.port);
        }
        for other in &overlays[..index] {
            if one.name.eq_ignore_ascii_case(&other.name) {
                bail!("there are two clusters with the name {}", one.name);
            }
            if one.port == other.port {
                bail!("the clusters {} and {} both use port {}", other.name, one.name, one.port);
            }
        }
    }
    Ok(())
}

/// Returns the key of each cluster, in the order of `overlays`.
pub(super) fn find_keys(overlays: &[OverlayOptions], folder: &Path) -> anyhow::Result<Vec<FoundKey>> {
    let mut keys: Vec<FoundKey> = Vec::new();
    for (index, overlay) in overlays.iter().enumerate() {
        let key = overlay.find_key(folder, index == 0, overlays.len() == 1)?;
        if let Some(same) = keys.iter().position(|known| known.text == key.text) {
            // If two clusters shared a key, one mistyped port would merge them.
            bail!(
                "the clusters {} and {} have the same key: each needs its own",
                overlays[same].name,
                overlay.name
            );
        }
        keys.push(key);
    }
    Ok(keys)
}

/// Saves the keys for the next start.
pub(super) fn store_keys(keys: &[FoundKey]) -> anyhow::Result<()> {
    for FoundKey { text, file, .. } in keys {
        if fs::read_to_string(file).ok().as_deref().map(str::trim_end) != Some(text) {
            write_secret(file, text).with_context(|| format!("key file {}", file.display()))?;
        }
    }
    Ok(())
}

/// Writes a file that only its owner can read.
fn write_secret(path: &Path, text: &str) -> std::io::Result<()> {
    let temporary = path.with_extension("new");
    let mut file = ovid_agent::private::file().create(true).truncate(true).open(&temporary)?;
    writeln!(file, "{text}")?;
    file.sync_all()?;
    fs::rename(temporary, path)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn overlay(text: &str) -> OverlayOptions {
        text.parse().expect(text)
    }

    #[test]
    fn an_overlay_has_a_name_a_port_and_further_settings() {
        let expected = OverlayOptions {
            name: "old".to_owned(),
            port: 6666,
            join: vec!["10.0.0.7".to_owned(), "db.example".to_owned()],
            key: Some("a=".to_owned()),
            wire: Wire::Gossiperl,
            secret: None,
            lan: false,
        };
        assert_eq!(overlay("old,port=6666,join=10.0.0.7,join=db.example,key=a=,wire=gossiperl"), expected);
    }

    #[test]
    fn invalid_settings_are_explained() {
        for (text, why) in [
            ("", "a name must consist of"),
            ("../x,port=1", "a name must consist of"),
            ("b", "the cluster b needs a port of its own"),
            ("b,port=0", "\"0\" is not a valid port"),
            ("b,port=1,port=2", "port is given twice"),
            ("b,port=1,colour=red", "\"colour=red\" is not a valid setting"),
            ("b,port=1,wire=serf", "wire must be ovid or gossiperl"),
        ] {
            let error = text.parse::<OverlayOptions>().expect_err(text);
            assert!(error.starts_with(why), "{error}");
        }
        for (others, why) in [
            (["b,port=1", "B,port=2"], "two clusters with the name B"),
            (["b,port=1", "c,port=1"], "b and c both use port 1"),
            (["b,port=1,lan", "c,port=7947"], "c needs another port"),
        ] {
            let error = check(&others.map(overlay)).expect_err(why).to_string();
            assert!(error.contains(why), "{error}");
        }
    }

    #[test]
    fn each_overlay_keeps_its_key_regardless_of_order() {
        let folder = tempfile::tempdir().expect("a folder");
        let start = |overlays: &[&str]| {
            let overlays: Vec<OverlayOptions> = overlays.iter().map(|text| overlay(text)).collect();
            let keys = find_keys(&overlays, folder.path()).expect("keys");
            store_keys(&keys).expect("stored");
            keys.into_iter().map(|key| key.text).collect::<Vec<_>>()
        };
        let one = start(&["a,port=1"]);
        assert!(folder.path().join(KEY_FILE).is_file());
        let both = start(&["a,port=1", "b,port=2"]);
        assert!(both[0] == one[0] && both[1] != one[0]);
        let swapped = start(&["b,port=2", "a,port=1"]);
        assert_eq!(swapped, [both[1].clone(), both[0].clone()]);
        assert_eq!(start(&["b,port=2"]), both[1..]);
        let same = [overlay("a,port=1"), overlay(&format!("c,port=3,key={}", one[0]))];
        let error = find_keys(&same, folder.path()).expect_err("the same key").to_string();
        assert!(error.contains("a and c have the same key"), "{error}");
    }

    #[test]
    fn a_gossiperl_key_is_any_string_or_a_file() {
        let folder = tempfile::tempdir().expect("a folder");
        let file = folder.path().join("key");
        fs::write(&file, "my key, with a comma\n").expect("written");
        let key_of = |key: &str| {
            let overlay = overlay(&format!("old,port=1,wire=gossiperl,key={key}"));
            find_keys(&[overlay], folder.path()).map(|keys| keys[0].text.clone())
        };
        assert_eq!(key_of("v3JElaRswYgxOt4b").expect("a text"), "v3JElaRswYgxOt4b");
        assert_eq!(key_of(file.to_str().expect("a text")).expect("a file"), "my key, with a comma");
        assert!(key_of("/no/such/file").is_err());
    }
}
