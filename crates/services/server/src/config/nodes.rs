//! The chat's node file, `nodes.conf`. It lists the servers of one cluster and how to reach other clusters.
//!
//! **Format**: JSON, or TOML with the same keys if the file name ends in `.toml`:
//!
//! ```json
//! {
//!   "groupTag": "east",
//!   "secret": "open sesame",
//!   "clusterSecret": "known only to servers",
//!   "discoveryPort": 8888,
//!   "nodes": [
//!     {"id": 1, "host": "127.0.0.1", "internalPort": 4101, "clientPort": 4201},
//!     {"id": 2, "host": "127.0.0.1", "internalPort": 4102, "clientPort": 4202},
//!     {"id": 3, "host": "127.0.0.1", "internalPort": 4103, "clientPort": 4203}
//!   ],
//!   "clusters": {"west": ["127.0.0.1:4204"]},
//!   "ask": ["127.0.0.1:8889"],
//!   "tls": {"certificate": "tls/certificate.pem", "key": "tls/key.pem", "authority": "tls/authority.pem"}
//! }
//! ```
//!
//! Optional fields:
//! - `secret`, which clients need for discovery.
//! - `clusterSecret`, which only other clusters know. `clusters` and `ask` need it.
//! - `discoveryPort`: 8888 by default. With `tls` and without `ask`, discovery is off by default.
//! - `clusters`: the client addresses of other clusters' servers.
//! - `ask`: the discovery ports of other clusters.
//! - `accounts`: the rules for registration, passwords and groups.
//! - `archive` (a database URL), `log` (to keep the replicated log in NATS JetStream), `backup` and `tls`.
//!
//! Keys ignore case, `-` and `_`, and some have aliases (`nodeId`, `address`, `group`, `servers`).
//! `groupTag`, `secret` and `discoveryPort` may also be given in each node, with the same value everywhere.
//! In that case the file may consist of just the list of nodes.
//!
//! `tls` names the files used to encrypt links between servers, client ports and connections to other
//! clusters. It may also be the path of a folder that holds these files under the names that `ovid cert`
//! gives them. A node's own `tls` overrides the common one. Either all nodes use TLS or none does.

mod reader;

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use log::warn;
use serde_json::{Map, json};

use self::reader::Reader;
use super::finding::{Finding, LineIndex};
use super::{BOX_TYPE, Format, TlsSettings, json, toml};

/// One cluster of the chat, as described by a file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Nodes {
    /// The name of the cluster.
    pub group_tag: String,
    /// The secret shared with clients. Without it, they cannot discover the cluster.
    pub secret: Option<String>,
    /// The secret shared with other clusters. Without it, the cluster has no peer clusters.
    pub cluster_secret: Option<String>,
    /// The UDP port on which the leader answers clients' discovery requests. These datagrams are unencrypted
    /// and contain the secret, so a cluster with TLS must enable discovery explicitly.
    pub discovery_port: Option<u16>,
    /// The servers.
    pub nodes: Vec<ChatNode>,
    /// Other clusters: the client addresses of their servers, `host:port`.
    pub clusters: BTreeMap<String, Vec<String>>,
    /// Discovery ports of other clusters, `host:port`.
    pub ask: Vec<String>,
}

/// The complete contents of a node file. New settings go here, because adding a field to [`Nodes`] would
/// break programs that construct it.
#[derive(Clone)]
pub struct NodesFile {
    nodes: Nodes,
    /// The URL of the archive, which may contain a password.
    archive: Option<String>,
    /// The options of the servers' replicated log. They are validated later, as part of the configuration
    /// that is generated from this file.
    log: Map<String, serde_json::Value>,
    backup: Option<serde_json::Value>,
    accounts: Option<serde_json::Value>,
}

/// One server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ChatNode {
    /// Its id, as written in the file.
    pub id: String,
    /// Its address or host name.
    pub host: String,
    /// The port for the other servers.
    pub internal_port: u16,
    /// The port for clients and for servers of other clusters.
    pub client_port: u16,
    /// Its certificate and the authority that it trusts. If `None`, nothing is encrypted.
    pub tls: Option<TlsSettings>,
}

/// Parses and validates a node file. On failure, returns all errors in source order.
pub fn read_nodes_file(text: &str, format: Format) -> Result<NodesFile, Vec<Finding>> {
    let text = text.strip_prefix('\u{feff}').unwrap_or(text);
    let line_index = LineIndex::new(text);
    let mut root = match format {
        Format::Json => json::parse(text, &line_index).map_err(|finding| vec![finding])?,
        Format::Toml => toml::parse(text, &line_index)?,
    };
    let mut reader = Reader::new(&line_index);
    root.remove_duplicate_keys(&line_index, &mut Vec::new(), &mut reader.findings);
    let nodes = reader.nodes(&root);
    let archive = reader.archive(&root);
    let log = reader.log(&root);
    let backup = reader.backup(&root, &nodes.group_tag);
    let accounts = reader.accounts(&root);
    if let Some(warning) = reader.finish()? {
        warn!("config: unknown fields in the file of chat servers: {warning}");
    }
    Ok(NodesFile { nodes, archive, log, backup, accounts })
}

impl NodesFile {
    /// Like [`Nodes::configuration`], but includes the archive, log, backup and account settings.
    pub fn configuration<E>(
        &self,
        quirks: bool,
        plain: bool,
        resolve: impl FnMut(&str) -> Result<IpAddr, E>,
    ) -> Result<serde_json::Value, E> {
        let mut json = self.nodes.configuration(quirks, plain, resolve)?;
        if let Some(url) = &self.archive {
            for node in &self.nodes.nodes {
                json[Nodes::agent(&node.id)]["attrs"]["archive"] = json!(url);
            }
        }
        for node in &self.nodes.nodes {
            if let Some(accounts) = &self.accounts {
                json[Nodes::agent(&node.id)]["attrs"]["accounts"] = accounts.clone();
            }
            for (name, value) in &self.log {
                json[Nodes::agent(&node.id)]["attrs"]["log"][name] = value.clone();
            }
        }
        if let Some(backup) = &self.backup {
            let entries = json.as_object_mut().into_iter().flat_map(Map::values_mut);
            for entry in entries.filter(|entry| entry["type"] == "messenger") {
                entry["attrs"][super::BACKUP_ATTR] = backup.clone();
            }
        }
        Ok(json)
    }
}

impl std::ops::Deref for NodesFile {
    type Target = Nodes;

    fn deref(&self) -> &Nodes {
        &self.nodes
    }
}

impl Nodes {
    /// The id of the agent for the server `id`.
    pub fn agent(id: &str) -> String {
        format!("chat-{id}")
    }

    /// A name for the server `id` that does not depend on its address. The server's folder is named after it.
    /// The name includes the group tag, so clusters with different tags can keep their servers' folders in
    /// one data folder.
    pub fn name_of(&self, id: &str) -> String {
        let mut name = String::new();
        for character in format!("{}-{id}", self.group_tag).chars() {
            if character.is_alphanumeric() || "-_.@".contains(character) {
                name.push(character);
            } else {
                let mut bytes = [0; 4];
                name.extend(character.encode_utf8(&mut bytes).bytes().map(|byte| format!("%{byte:02X}")));
            }
        }
        name
    }

    /// Converts this file into a general configuration of servers and their agents, as JSON. `quirks` selects
    /// the frame format of the chat client from the 2017 course. `plain` explicitly allows unencrypted
    /// servers. `resolve` looks up the address of a host.
    pub fn configuration<E>(
        &self,
        quirks: bool,
        plain: bool,
        mut resolve: impl FnMut(&str) -> Result<IpAddr, E>,
    ) -> Result<serde_json::Value, E> {
        let members: Vec<String> = self.nodes.iter().map(|node| Self::agent(&node.id)).collect();
        let mut names = BTreeMap::<IpAddr, BTreeSet<String>>::new();
        let mut resolve_host = |host: &str| -> Result<IpAddr, E> {
            let ip = resolve(strip_brackets(host))?;
            if strip_brackets(host).parse::<IpAddr>().is_err() {
                names.entry(ip).or_default().insert(host.to_owned());
            }
            Ok(ip)
        };
        let mut resolve_address = |text: &String| -> Result<String, E> {
            // Validation has ensured that there is a colon.
            let (host, port) = text.rsplit_once(':').unwrap_or((text, "0"));
            let ip = resolve_host(host)?;
            Ok(SocketAddr::new(ip, port.parse().unwrap_or_default()).to_string())
        };
        let ask: Vec<String> = self.ask.iter().map(&mut resolve_address).collect::<Result<_, E>>()?;
        let mut clusters = Map::new();
        for (tag, servers) in &self.clusters {
            let servers: Vec<String> = servers.iter().map(&mut resolve_address).collect::<Result<_, E>>()?;
            clusters.insert(tag.clone(), json!(servers));
        }
        let (mut entries, mut boxes) = (Map::new(), Vec::new());
        for node in &self.nodes {
            let ip = resolve_host(&node.host)?;
            let at = |port| SocketAddr::new(ip, port).to_string();
            let mut attrs = json!({
                "log": {"members": members},
                "clients": at(node.client_port),
                "group_tag": self.group_tag,
                "quirks": quirks,
                "tls": node.tls.is_some(),
            });
            if let Some(secret) = &self.secret {
                attrs["secret"] = json!(secret);
            }
            if let Some(secret) = &self.cluster_secret {
                attrs["cluster_secret"] = json!(secret);
            }
            if let (true, Some(port)) =
                (self.secret.is_some() || self.cluster_secret.is_some(), self.discovery_port)
            {
                // The client from the 2017 course broadcasts its discovery request, and only a socket on the
                // wildcard address receives broadcasts.
                let hears_broadcasts = quirks && ip.is_ipv4() && !ip.is_loopback();
                let ip = if hears_broadcasts { Ipv4Addr::UNSPECIFIED.into() } else { ip };
                attrs["discovery"] = json!(SocketAddr::new(ip, port).to_string());
            }
            if !clusters.is_empty() {
                attrs["clusters"] = clusters.clone().into();
            }
            if !ask.is_empty() {
                attrs["ask"] = json!(ask);
            }
            // Advertise the host name, because the certificate is issued for it. A client that connected to
            // the IP address could not verify the certificate.
            if node.tls.is_some() && strip_brackets(&node.host).parse::<IpAddr>().is_err() {
                attrs["advertise"] = json!(format!("{}:{}", node.host, node.client_port));
            }
            let entry = json!({"type": "messenger", "box": at(node.internal_port), "attrs": attrs});
            entries.insert(Self::agent(&node.id), entry);
            boxes.push((node, at(node.internal_port)));
        }
        for (node, on) in boxes {
            let mut settings = match &node.tls {
                Some(tls) => json!({"tls": TlsSettings { names: names.clone(), ..tls.clone() }.to_json()}),
                None => json!({}),
            };
            if plain {
                settings["plain"] = json!(true);
            }
            settings["name"] = json!(self.name_of(&node.id));
            let entry = json!({"type": BOX_TYPE, "box": on, "attrs": settings});
            entries.insert(format!("box-{}", node.id), entry);
        }
        Ok(entries.into())
    }
}

/// Removes the brackets, if any, around an IPv6 address.
fn strip_brackets(host: &str) -> &str {
    host.trim_start_matches('[').trim_end_matches(']')
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;

    use proptest::prelude::*;

    use super::*;

    fn read_nodes(text: &str, format: Format) -> Result<Nodes, Vec<Finding>> {
        read_nodes_file(text, format).map(|file| file.nodes)
    }

    const EAST: &str = r#"{
        "groupTag": "east", "secret": "sesame", "clusterSecret": "hush",
        "nodes": [
            {"id": 1, "host": "127.0.0.1", "internalPort": 4101, "clientPort": 4201},
            {"id": "two", "host": "localhost", "internalPort": 4102, "clientPort": 4202}
        ],
        "clusters": {"west": ["localhost:4204"]}, "ask": ["[::1]:8889"]
    }"#;

    fn errors(text: &str) -> Vec<String> {
        let findings = read_nodes(text, Format::Json).expect_err("invalid");
        findings.iter().map(ToString::to_string).collect()
    }

    #[expect(clippy::unnecessary_wraps, reason = "matches the signature of a fallible resolver")]
    fn resolve(host: &str) -> Result<IpAddr, Infallible> {
        Ok(if host == "localhost" { IpAddr::from([127, 0, 0, 1]) } else { host.parse().expect("an address") })
    }

    #[test]
    fn a_file_becomes_a_configuration() {
        let nodes = read_nodes(EAST, Format::Json).expect("valid");
        assert_eq!((nodes.discovery_port, nodes.nodes.len()), (Some(8888), 2));
        let Ok(json) = nodes.configuration(true, false, resolve);
        assert_eq!(json["chat-two"]["box"], "127.0.0.1:4102");
        assert_eq!(json["chat-two"]["attrs"]["clusters"], json!({"west": ["127.0.0.1:4204"]}));
        assert_eq!(json["chat-1"]["attrs"]["ask"], json!(["[::1]:8889"]));
        assert_eq!(json["chat-1"]["attrs"]["discovery"], "127.0.0.1:8888");
        let attrs = &json["chat-1"]["attrs"];
        assert_eq!((&attrs["secret"], &attrs["cluster_secret"]), (&json!("sesame"), &json!("hush")));
    }

    #[test]
    fn other_clusters_need_a_secret_that_clients_do_not_know() {
        for (text, expected) in [
            (EAST.replace(" \"clusterSecret\": \"hush\",", ""), "1:1: clusterSecret: is missing; "),
            (EAST.replace("hush", "sesame"), "2:66: clusterSecret: equals \"secret\""),
        ] {
            let found = errors(&text);
            assert!(found.len() == 1 && found[0].starts_with(expected), "{found:?}");
            assert!(found[0].contains("give all clusters the same") && !found[0].contains("sesame"));
        }
    }

    #[test]
    fn encryption_turns_discovery_off_unless_it_is_asked_for() {
        let files = r#"{"certificate": "c.pem", "Private-Key": "k.pem", "CA": "a.pem"}"#;
        let of_all = EAST.replacen('{', &format!("{{\"tls\": {files},"), 1);
        // Discovery sends the secret unencrypted, so only `ask` or an explicit port enables it.
        let silent = of_all.replace("\"ask\": [\"[::1]:8889\"]", "\"Ask\": []");
        let named = silent.replacen('{', "{\"discoveryPort\": 8889,", 1);
        for (text, port) in [(of_all, Some(8888)), (silent, None), (named, Some(8889))] {
            let nodes = read_nodes(&text, Format::Json).expect("valid");
            assert_eq!(nodes.discovery_port, port);
            let Ok(json) = nodes.configuration(false, false, resolve);
            let discovery = port.map(|port| format!("127.0.0.1:{port}"));
            assert_eq!(json["chat-1"]["attrs"]["discovery"].as_str(), discovery.as_deref());
        }
        let toml = "groupTag = \"east\"\n[tls]\ncert = \"c.pem\"\nkey = \"k.pem\"\nauthority = \"a.pem\"\n\
            [[nodes]]\nid = 1\nhost = \"a\"\ninternalPort = 1\nclientPort = 2";
        let tls =
            read_nodes(toml, Format::Toml).expect("valid").nodes.remove(0).tls.expect("it is encrypted");
        assert_eq!((&*tls.certificate, &*tls.key, &*tls.authority), ("c.pem", "k.pem", "a.pem"));
    }

    #[test]
    fn tls_errors_are_reported() {
        let with = |tls: &str| errors(&EAST.replacen('{', &format!("{{\"tls\": {tls},"), 1));
        let expected = "tls: expected the folder of certificate.pem, key.pem and authority.pem, \
            or {\"certificate\": ..., \"key\": ..., \"authority\": ...}, found";
        for (tls, found) in [("true", "true or false"), ("\"\"", "a string"), ("7", "a number")] {
            assert_eq!(with(tls), [format!("1:9: {expected} {found}")]);
        }
        assert_eq!(
            with(r#"{"certificate": "", "authority": "a", "links": true}"#),
            [
                "1:9: tls.key: is missing; expected the path of a PEM file",
                "1:25: tls.certificate: expected a non-empty string, found a string",
                "1:47: tls.links: unknown field; expected one of certificate, key, \
                 authority (case does not matter)"
            ]
        );
        let one = EAST.replace("4201}", "4201, \"tls\": \"here\"}");
        let what = "5:13: nodes.1.tls: is missing; other servers use TLS, \
            and a cluster must use it on all servers or none";
        assert_eq!(errors(&one), [what]);
    }

    #[test]
    fn toml_and_field_aliases_give_the_same_result() {
        let toml = r#"
            group_tag = "east"
            Secret = "sesame"
            cluster-secret = "hush"
            ask = ["[::1]:8889"]
            [[servers]]
            nodeId = 1
            address = "127.0.0.1"
            internal_port = 4101
            client-port = 4201
            [[servers]]
            node_id = "two"
            ip = "localhost"
            nodePort = 4102
            publicPort = "4202"
            [clusters]
            west = ["localhost:4204"]
        "#;
        assert_eq!(read_nodes(toml, Format::Toml), read_nodes(EAST, Format::Json));
    }

    #[test]
    fn common_fields_may_be_given_in_each_node() {
        let list = r#"[
            {"id": 1, "host": "a", "internalPort": 1, "clientPort": 2, "groupTag": "g", "secret": "s"},
            {"id": 2, "host": "b", "internalPort": 1, "clientPort": 2, "groupTag": "g", "secret": "t"}
        ]"#;
        assert_eq!(
            errors(list),
            ["3:99: nodes.1.secret: differs from the value in line 2; \
                 it must be the same for all servers of a cluster"]
        );
        let nodes = read_nodes(&list.replace("\"t\"", "\"s\""), Format::Json).expect("valid");
        assert_eq!((nodes.group_tag.as_str(), nodes.secret.as_deref()), ("g", Some("s")));
    }

    #[test]
    fn fields_of_other_programs_are_ignored_with_a_warning() {
        let text = r#"{
            "routing": [{"path": "/ping", "clazz": "PingResource"}],
            "nodes": [
                {"nodeId": 1, "internalNode": true, "host": "127.0.0.1", "heartbeatDt": 3000, "internalPort": 4167, "clientPort": 4168,
                 "mongoPort": "27017", "networkDiscoveryPort": 8888, "groupTag": "g", "secret": "s", "monitorConnections": []},
                {"nodeId": 2, "internalNode": true, "host": "127.0.0.1", "heartbeatDt": 3000, "internalPort": 4267, "clientPort": 4268,
                 "mongoPort": "27018", "networkDiscoveryPort": 8888, "groupTag": "g", "secret": "s", "monitorConnections": [1]}
            ]
        }"#;
        let nodes = read_nodes(text, Format::Json).expect("valid");
        assert_eq!(
            (nodes.nodes.len(), nodes.discovery_port, nodes.secret.as_deref()),
            (2, Some(8888), Some("s"))
        );
        let line_index = LineIndex::new(text);
        let mut reader = Reader::new(&line_index);
        reader.nodes(&json::parse(text, &line_index).expect("JSON"));
        let warning = reader.finish().expect("no errors").expect("a warning");
        let names = "routing (line 2), internalNode (line 4), heartbeatDt (line 4), mongoPort (line 5), \
            monitorConnections (line 5)";
        assert_eq!(warning, format!("ignoring {names}"));
    }

    #[test]
    fn with_quirks_discovery_binds_the_wildcard_address_except_on_loopback() {
        let text = EAST.replace("\"localhost\", \"internal", "\"10.0.0.3\", \"internal");
        let nodes = read_nodes(&text, Format::Json).expect("valid");
        for (quirks, expected) in [(true, "0.0.0.0:8888"), (false, "10.0.0.3:8888")] {
            let Ok(json) = nodes.configuration(quirks, true, resolve);
            assert_eq!(json["chat-two"]["attrs"]["discovery"], expected);
            assert_eq!(
                json["chat-1"]["attrs"]["discovery"], "127.0.0.1:8888",
                "a server on loopback stays on loopback"
            );
        }
    }

    #[test]
    fn all_errors_are_reported_with_their_positions() {
        let text = r#"{
            "nodes": [
                {"id": 1, "host": "a", "internalPort": 70000},
                {"id": 1, "host": "", "internalPort": 1, "clientPort": 2, "colour": "red"},
                7
            ],
            "clusters": {"west": ["nowhere"]}
        }"#;
        let found = errors(text);
        let expected = [
            "1:1: clusterSecret: is missing",
            "1:1: groupTag: is missing",
            "3:17: nodes.0.clientPort: is missing",
            "3:56: nodes.0.internalPort: expected a port, a whole number from 1 to 65535, found 70000",
            "4:35: nodes.1.host: expected a non-empty string, found a string",
            "4:75: nodes.1.colour: unknown field; expected one of id, host,",
            "5:17: nodes.2: expected an object with id, host, internalPort and clientPort, found a number",
            "7:35: clusters.west: expected a string such as \"127.0.0.1:4201\"",
        ];
        assert_eq!(found.len(), expected.len(), "{found:#?}");
        for (found, expected) in found.iter().zip(expected) {
            assert!(found.starts_with(expected), "{found} instead of {expected}");
        }
        assert!(
            errors("{\"nodes\": []}")
                .contains(&"1:11: nodes: is empty; expected an object for each server".to_owned())
        );
        let twice = EAST.replace("4202", "4102").replace("\"two\"", "1");
        assert!(
            errors(&twice)
                .iter()
                .any(|what| what.contains("nodes.1.id: \"1\" is already the id of another server"))
        );
        assert!(errors(&twice).iter().any(|what| what.contains("localhost:4102 is used more than once")));
        assert!(errors("{").iter().any(|what| what.contains("invalid JSON")));
    }

    proptest! {
        #[test]
        fn any_text_is_read_without_a_panic(text in prop_oneof![any::<String>(), "[\\[\\]{}:,\"a1 ]{0,40}"]) {
            let _ = read_nodes(&text, Format::Json);
            let _ = read_nodes(&text, Format::Toml);
        }
    }
}
