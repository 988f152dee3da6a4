//! The `http` setting of a box. It configures the port for the box's status page and metrics.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use ovid_agent::HttpAccess;
use ovid_agent::grid::{BoxAddress, hosts};
use serde_json::{Value as Json, json};

use super::errors::ErrorList;
use super::tree::{Node, Value};
use super::{BoxSettings, Configuration};

/// The HTTP port of a box, for its status page and its metrics.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HttpPort {
    /// The address to listen on. A host name is allowed only if it is the box's own name or `localhost`.
    pub at: SocketAddr,
    /// Whether connections are encrypted, with the box's certificate.
    pub tls: bool,
    /// Access control for the port.
    pub access: HttpAccess,
}

const NAMES: [&str; 6] = ["at", "users", "tokens", "admit_all", "origins", "tls"];
const EXPECTED: &str = "expected an address and a port such as \"127.0.0.1:8080\"";

impl BoxSettings {
    /// The URL of the status page of the box at `on`.
    pub fn page_of(&self, on: BoxAddress) -> Option<String> {
        let http = self.http.as_ref()?;
        let scheme = if http.tls { "https" } else { "http" };
        Some(format!("{scheme}://{}/", hosts::shown(http.reached_at(on))))
    }
}

impl Configuration {
    /// The URL of a box's status page, if it has one.
    pub fn page_of(&self, on: BoxAddress) -> Option<String> {
        self.settings.get(&on)?.page_of(on)
    }
}

impl HttpPort {
    /// The address at which clients reach this port of the box at `on`. A wildcard IP address is replaced by
    /// the box's own.
    pub(super) fn reached_at(&self, on: BoxAddress) -> SocketAddr {
        let ip = if self.at.ip().is_unspecified() { on.ip() } else { self.at.ip() };
        SocketAddr::new(ip, self.at.port())
    }

    /// Serializes the setting in the format of a configuration file.
    pub(super) fn to_json(&self) -> Json {
        let HttpAccess { users, tokens, origins, admit_all } = &self.access;
        let mut port = json!({
            "at": hosts::shown(self.at),
            "users": users,
            "tokens": tokens,
            "origins": origins,
            "tls": self.tls,
        });
        // Earlier versions reject the field.
        if *admit_all {
            port["admit_all"] = true.into();
        }
        port
    }
}

/// Parses the `http` setting of the entry `id`, which configures the box at `on`. Returns `None` if the
/// setting is invalid.
pub(super) fn read(errors: &mut ErrorList<'_>, id: &str, on: BoxAddress, node: &Node) -> Option<HttpPort> {
    let path = [id, "attrs", "http"];
    let mut port = HttpPort { at: on.socket(), tls: false, access: HttpAccess::default() };
    let Some(members) = node.members() else {
        port.at = address(node, on).map_err(|what| errors.report(node.at, &path, what)).ok()?;
        return Some(port);
    };
    let found = errors.count();
    errors.report_unknown_fields(members, &path, &NAMES);
    if node.member("at").is_none() {
        errors.report(node.at, &[id, "attrs", "http", "at"], format!("is missing; {EXPECTED}"));
    }
    for member in members {
        let node = &member.node;
        let read = match member.name.as_str() {
            "at" => address(node, on).map(|at| port.at = at),
            "users" => users(node).map(|users| port.access.users = users),
            "tokens" => {
                list(node, is_token, "a token without spaces").map(|tokens| port.access.tokens = tokens)
            }
            "origins" => {
                let expected = "a site such as \"https://example.org\", without a path";
                list(node, is_origin, expected).map(|origins| port.access.origins = origins)
            }
            "tls" => flag(node).map(|tls| port.tls = tls),
            "admit_all" => flag(node).map(|admit_all| port.access.admit_all = admit_all),
            // Unknown names have been reported already.
            _ => Ok(()),
        };
        if let Err(what) = read {
            errors.report(node.at, &[id, "attrs", "http", &member.name], what);
        }
    }
    if port.access.admit_all && port.access.is_limited() {
        let what = "contradicts \"users\" and \"tokens\"; remove it, or remove them";
        errors.report(node.at, &[id, "attrs", "http", "admit_all"], what);
    }
    (errors.count() == found).then_some(port)
}

fn flag(node: &Node) -> Result<bool, String> {
    match node.value {
        Value::Bool(flag) => Ok(flag),
        _ => Err(format!("expected true or false, found {}", node.type_name())),
    }
}

fn address(node: &Node, on: BoxAddress) -> Result<SocketAddr, String> {
    let Value::Text(text) = &node.value else {
        return Err(format!("{EXPECTED}, found {}", node.type_name()));
    };
    let at = hosts::socket_of(text).ok_or_else(|| format!("{EXPECTED}, not {text:?}"))?;
    if at.port() == 0 {
        return Err(format!("port 0 is not allowed in {text:?}; {EXPECTED}"));
    }
    let ip: IpAddr = match hosts::name_of(at.ip()) {
        None => at.ip().to_canonical(),
        Some(_) if at.ip() == on.ip() => at.ip(),
        Some(name) if hosts::is_localhost(&name) => Ipv4Addr::LOCALHOST.into(),
        Some(name) => return Err(format!("{name:?} is not the host name of this box, which is {on}")),
    };
    Ok(SocketAddr::new(ip, at.port()))
}

/// Parses user names and passwords. Errors never quote a password.
fn users(node: &Node) -> Result<BTreeMap<String, String>, String> {
    let expected = "expected names with passwords, such as {\"anna\": \"open sesame\"}";
    let members = node.members().ok_or_else(|| format!("{expected}, found {}", node.type_name()))?;
    let user = |member: &super::tree::Member| {
        let name = &member.name;
        if name.is_empty() || name.contains(|character: char| character == ':' || character.is_control()) {
            return Err(format!(
                "{name:?} is not a valid user name: it is empty or contains a colon or a control character"
            ));
        }
        match &member.node.value {
            Value::Text(password) if !password.is_empty() => Ok((name.clone(), password.clone())),
            Value::Text(_) => Err(format!("{name:?} has an empty password")),
            _ => Err(format!(
                "expected the password of {name:?} as a string, found {}",
                member.node.type_name()
            )),
        }
    };
    members.iter().map(user).collect()
}

/// Parses a string or a list of strings. Each must satisfy `is_valid`.
fn list(node: &Node, is_valid: fn(&str) -> bool, expected: &str) -> Result<Vec<String>, String> {
    let entries = match &node.value {
        Value::List(entries) => entries.iter().collect(),
        _ => vec![node],
    };
    let read = |node: &&Node| match &node.value {
        Value::Text(text) if is_valid(text) => Ok(text.clone()),
        _ => Err(format!("expected {expected}, or a list of them")),
    };
    entries.iter().map(read).collect()
}

fn is_token(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_graphic())
}

/// Whether `text` is an origin as browsers send it: a scheme, a host and an optional port.
fn is_origin(text: &str) -> bool {
    let host = text.strip_prefix("https://").or_else(|| text.strip_prefix("http://"));
    let host = host.map(|host| host.strip_suffix('/').unwrap_or(host));
    host.is_some_and(|host| !host.is_empty() && !host.contains(['/', '?', '#', '@', ' ', '*']))
}

#[cfg(test)]
mod tests {

    use super::*;
    use crate::config::{Format, read};

    fn text(on: &str, attrs: &str) -> String {
        format!(r#"{{"s": {{"type": "box", "box": "{on}", "attrs": {{{attrs}}}}}}}"#)
    }

    fn read_one(on: &str, attrs: &str) -> Result<(Configuration, BoxAddress), Vec<String>> {
        let configuration = read(&text(on, attrs), Format::Json, &crate::stand_ins::registry());
        let on = BoxAddress::read(on).expect("an address");
        let lines = |findings: Vec<super::super::Finding>| findings.iter().map(ToString::to_string).collect();
        configuration.map(|configuration| (configuration, on)).map_err(lines)
    }

    #[test]
    fn the_port_is_an_address_or_an_object() {
        for (on, http, page) in [
            ("127.0.0.1:1", r#""127.0.0.1:80""#, "http://127.0.0.1:80/"),
            ("127.0.0.1:1", r#""localhost:80""#, "http://127.0.0.1:80/"),
            ("127.0.0.1:1", r#"{"at": "127.0.0.1:80", "admit_all": true}"#, "http://127.0.0.1:80/"),
            ("10.0.0.1:1", r#"{"at": "0.0.0.0:80", "users": {"anna": "a:b"}}"#, "http://10.0.0.1:80/"),
            (
                "a.example:1",
                r#"{"at": "A.example:80", "tokens": "t", "origins": ["https://b.example/"]}"#,
                "http://a.example:80/",
            ),
        ] {
            let (configuration, on) = read_one(on, &format!(r#""http": {http}"#)).expect("valid");
            assert_eq!(configuration.page_of(on).as_deref(), Some(page));
            let again = read(&configuration.to_line(), Format::Json, &crate::stand_ins::registry());
            assert_eq!(again.as_ref(), Ok(&configuration), "a running box gets the same");
        }
        let tls = r#""tls": {"certificate": "c", "key": "k", "authority": "a"}, "http": {"at": "[::1]:80", "tls": true}"#;
        let (configuration, on) = read_one("127.0.0.1:1", tls).expect("valid");
        assert_eq!(configuration.page_of(on).as_deref(), Some("https://[::1]:80/"));
    }

    #[test]
    fn errors_name_their_field_and_omit_passwords() {
        for (http, field, what) in [
            ("true", "", "expected an address and a port such as \"127.0.0.1:8080\", found true or false"),
            (r#""127.0.0.1""#, "", "expected an address"),
            (r#""127.0.0.1:0""#, "", "port 0 is not allowed"),
            (r#""other.example:80""#, "", "\"other.example\" is not the host name of this box"),
            (r#"{"tls": false}"#, ".at", "is missing"),
            (r#"{"at": "127.0.0.1:80", "user": {}}"#, ".user", "unknown field (do you mean \"users\"?)"),
            (
                r#"{"at": "127.0.0.1:80", "users": {"a:b": "hush"}}"#,
                ".users",
                "\"a:b\" is not a valid user name",
            ),
            (r#"{"at": "127.0.0.1:80", "users": ["hush"]}"#, ".users", "expected names with passwords"),
            (
                r#"{"at": "127.0.0.1:80", "tokens": ["hush hush"]}"#,
                ".tokens",
                "expected a token without spaces",
            ),
            (r#"{"at": "127.0.0.1:80", "origins": "example.org"}"#, ".origins", "expected a site"),
            (r#"{"at": "127.0.0.1:80", "tokens": "hush", "admit_all": true}"#, ".admit_all", "contradicts"),
            (r#"{"at": "127.0.0.1:80", "tls": true}"#, ".tls", "needs a certificate"),
        ] {
            let errors = read_one("127.0.0.1:1", &format!(r#""http": {http}"#)).expect_err(http);
            assert_eq!(errors.len(), 1, "{errors:?}");
            assert!(errors[0].contains(&format!(" s.attrs.http{field}: {what}")), "{errors:?}");
            assert!(!errors[0].contains("hush"), "{errors:?}");
        }
    }

    #[test]
    fn the_port_must_be_free() {
        let taken = |http: &str| read_one("127.0.0.1:1", &format!(r#""http": "{http}""#)).expect_err("taken");
        assert!(taken("127.0.0.1:1")[0].contains("is taken by the box 127.0.0.1:1 itself"));
        assert!(taken("0.0.0.0:10001")[0].contains("is taken by the control port of box 127.0.0.1:1"));
    }
}
