//! Parses the settings of a box from the attributes of its entry in the configuration.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use ovid_agent::grid::BoxAddress;
use ovid_agent::rng::Probability;

use super::errors::ErrorList;
use super::tree::{Member, Node, Value};
use super::{BoxSettings, TlsSettings, http};

/// A sanity limit for `delay_ms`.
const DELAY_MS_MAX: u64 = 3_600_000;

const NAMES: [&str; 10] =
    ["control", "data", "loss", "duplicate", "delay_ms", "seed", "tls", "plain", "http", "name"];
/// The maximum length of a box name, slightly below the usual limit for file names.
const NAME_BYTES_MAX: usize = 240;
const TLS_NAMES: [&str; 5] = ["certificate", "key", "authority", "links", "names"];

/// Parses `attrs` into `settings`; settings that are not mentioned keep their values.
pub(super) fn read(
    errors: &mut ErrorList<'_>,
    id: &str,
    on: BoxAddress,
    attrs: &Node,
    mut settings: BoxSettings,
) -> BoxSettings {
    let members = attrs.members().unwrap_or_default();
    errors.report_unknown_fields(members, &[id, "attrs"], &NAMES);
    for member in members {
        if member.name == "tls" {
            settings.tls = tls(errors, id, &member.node);
            continue;
        }
        if member.name == "http" {
            settings.http = http::read(errors, id, on, &member.node);
            continue;
        }
        if let Err(what) = set(&mut settings, member) {
            errors.report(member.node.at, &[id, "attrs", &member.name], what);
        }
    }
    if settings.http.as_ref().is_some_and(|http| http.tls)
        && let (None, Some(http)) = (attrs.member("tls"), attrs.member("http"))
    {
        let what = "needs a certificate: set \"tls\" in the settings of the box";
        errors.report(http.node.at, &[id, "attrs", "http", "tls"], what);
    }
    settings
}

fn set(settings: &mut BoxSettings, member: &Member) -> Result<(), String> {
    let node = &member.node;
    match member.name.as_str() {
        "control" => settings.control = control(node)?,
        "data" => settings.data = text(node, "folder")?,
        "loss" => settings.loss = probability(node)?,
        "duplicate" => settings.duplicate = probability(node)?,
        "delay_ms" => settings.delay = Duration::from_millis(parse_integer(node, DELAY_MS_MAX)?),
        "seed" => settings.seed = Some(parse_integer(node, u64::MAX)?),
        "plain" => settings.plain = boolean(node)?,
        "name" => settings.name = Some(name(node)?),
        // Unknown names have been reported already.
        _ => {}
    }
    Ok(())
}

/// Parses the settings for encryption; `None` if they are invalid.
fn tls(errors: &mut ErrorList<'_>, id: &str, node: &Node) -> Option<TlsSettings> {
    let path = [id, "attrs", "tls"];
    let Some(members) = node.members() else {
        let what = format!(
            "expected {{\"certificate\": ..., \"key\": ..., \"authority\": ..., \"links\": true}}, found {}",
            node.type_name()
        );
        errors.report(node.at, &path, what);
        return None;
    };
    errors.report_unknown_fields(members, &path, &TLS_NAMES);
    let mut file = |name: &str| {
        let Some(member) = node.member(name) else {
            errors.report(node.at, &[id, "attrs", "tls", name], "is missing; expected the name of a file");
            return None;
        };
        match text(&member.node, "file") {
            Ok(path) => Some(path),
            Err(what) => {
                errors.report(member.node.at, &[id, "attrs", "tls", name], what);
                None
            }
        }
    };
    let (certificate, key, authority) = (file("certificate"), file("key"), file("authority"));
    let links = match node.member("links").map(|member| (member.node.at, boolean(&member.node))) {
        None => false,
        Some((_, Ok(links))) => links,
        Some((at, Err(what))) => {
            errors.report(at, &[id, "attrs", "tls", "links"], what);
            return None;
        }
    };
    let names = node.member("names").map_or_default(|member| names(errors, id, &member.node));
    Some(TlsSettings { certificate: certificate?, key: key?, authority: authority?, links, names })
}

/// Parses `tls.names`, which maps a peer's IP address to the host names that its certificate may be issued
/// for instead of that address.
fn names(errors: &mut ErrorList<'_>, id: &str, node: &Node) -> BTreeMap<IpAddr, BTreeSet<String>> {
    let mut names = BTreeMap::new();
    let path = [id, "attrs", "tls", "names"];
    let Some(members) = node.members() else {
        let what =
            format!("expected {{\"10.0.0.1\": \"chat.example.org\", ...}}, found {}", node.type_name());
        errors.report(node.at, &path, what);
        return names;
    };
    for member in members {
        let field = [&path[..], &[&member.name]].concat();
        let Ok(ip) = member.name.parse::<IpAddr>() else {
            let what = "the key must be an IP address such as \"10.0.0.1\"";
            errors.report(member.at, &field, what);
            continue;
        };
        let listed = match &member.node.value {
            Value::List(entries) => entries.iter().collect(),
            _ => vec![&member.node],
        };
        let text = |node: &&Node| match &node.value {
            Value::Text(text) if !text.is_empty() => Some(text.clone()),
            _ => None,
        };
        match listed.iter().map(text).collect::<Option<BTreeSet<String>>>() {
            Some(read) => names.entry(ip.to_canonical()).or_insert_with(BTreeSet::new).extend(read),
            None => errors.report(member.node.at, &field, "expected a name, or a list of names"),
        }
    }
    names
}

fn boolean(node: &Node) -> Result<bool, String> {
    match &node.value {
        Value::Bool(value) => Ok(*value),
        _ => Err(format!("expected true or false, found {}", node.type_name())),
    }
}

fn control(node: &Node) -> Result<Option<SocketAddr>, String> {
    let expected = "expected an address and a port such as \"127.0.0.1:14000\", or false for none";
    match &node.value {
        Value::Bool(false) => Ok(None),
        Value::Text(text) => match text.parse::<SocketAddr>() {
            Ok(address) if address.port() != 0 => {
                Ok(Some(SocketAddr::new(address.ip().to_canonical(), address.port())))
            }
            Ok(_) => Err(format!("port 0 is not allowed in {text:?}; {expected}")),
            Err(_) => Err(format!("{expected}, not {text:?}")),
        },
        _ => Err(format!("{expected}, found {}", node.type_name())),
    }
}

fn text(node: &Node, what: &str) -> Result<String, String> {
    match &node.value {
        Value::Text(text) if !text.is_empty() && !text.contains('\0') => Ok(text.clone()),
        Value::Text(_) => Err(format!("expected the name of a {what}, which cannot be empty or contain NUL")),
        _ => Err(format!("expected the name of a {what} as a string, found {}", node.type_name())),
    }
}

/// Parses the name of a box, which has to be valid as the name of a folder.
fn name(node: &Node) -> Result<String, String> {
    let expected =
        format!("expected a name of 1 to {NAME_BYTES_MAX} bytes without \"/\", such as \"store-1\"");
    let Value::Text(text) = &node.value else {
        return Err(format!("{expected}, found {}", node.type_name()));
    };
    let fits = (1..=NAME_BYTES_MAX).contains(&text.len()) && !text.contains(['/', '\0', '\n']);
    if fits && text != "." && text != ".." {
        Ok(text.clone())
    } else {
        Err(format!("{expected}, not {text:?}"))
    }
}

fn probability(node: &Node) -> Result<Probability, String> {
    match node.scalar() {
        Some(text) => text.parse().map_err(|error| format!("{error}")),
        None => Err(format!("expected a probability between 0 and 1, found {}", node.type_name())),
    }
}

fn parse_integer(node: &Node, max: u64) -> Result<u64, String> {
    let found = node.scalar().unwrap_or(node.type_name());
    let number = node.scalar().and_then(|text| text.parse().ok()).filter(|number| *number <= max);
    number.ok_or_else(|| format!("expected a whole number from 0 to {max}, found {found:?}"))
}
