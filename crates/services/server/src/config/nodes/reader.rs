//! Parses a node file, which lists the servers of a chat cluster. Accepts all aliases of each field and
//! reports all errors.

use std::collections::{BTreeMap, BTreeSet};

use super::super::AgentId;
use super::super::backup::{BACKUP_ATTR, Backup};
use super::super::finding::{Finding, LineIndex};
use super::super::tree::{Member, Node, Value};
use super::{ChatNode, Nodes, TlsSettings};

/// The fields that all nodes share, each with the offset of its first occurrence.
#[derive(Debug, Default)]
struct Common {
    group_tag: Option<(String, usize)>,
    secret: Option<(String, usize)>,
    discovery_port: Option<(u16, usize)>,
    /// The default for nodes without their own `tls`.
    tls: Option<TlsSettings>,
}

/// Parses the file and collects all errors.
pub(super) struct Reader<'a> {
    line_index: &'a LineIndex<'a>,
    pub(super) findings: Vec<Finding>,
    /// Unknown fields. Other programs store their own fields in node files, so an unknown field is reported
    /// as an error only if the file has other errors too.
    ignored: Vec<Finding>,
    common: Common,
}

/// The accepted names of each field, in lower case and without `-` or `_`. The first is the documented name.
const GROUP_TAG: [&str; 4] = ["grouptag", "group", "tag", "clustertag"];
const SECRET: [&str; 2] = ["secret", "secretkey"];
const CLUSTER_SECRET: [&str; 1] = ["clustersecret"];
const DISCOVERY_PORT: [&str; 3] = ["discoveryport", "networkdiscoveryport", "udpport"];
const NODES: [&str; 2] = ["nodes", "servers"];
const CLUSTERS: [&str; 2] = ["clusters", "otherclusters"];
const ASK: [&str; 1] = ["ask"];
const ARCHIVE: [&str; 1] = ["archive"];
const ACCOUNTS: [&str; 1] = ["accounts"];
const ID: [&str; 2] = ["id", "nodeid"];
const HOST: [&str; 4] = ["host", "address", "nodeaddress", "ip"];
const INTERNAL_PORT: [&str; 3] = ["internalport", "nodeport", "serverport"];
const CLIENT_PORT: [&str; 2] = ["clientport", "publicport"];
const LOG: [&str; 1] = ["log"];
const TLS: [&str; 1] = ["tls"];
const CERTIFICATE: [&str; 3] = ["certificate", "cert", "certificatefile"];
const KEY: [&str; 3] = ["key", "privatekey", "keyfile"];
const AUTHORITY: [&str; 3] = ["authority", "ca", "cafile"];

impl<'a> Reader<'a> {
    pub(super) fn new(line_index: &'a LineIndex<'a>) -> Self {
        Self { line_index, findings: Vec::new(), ignored: Vec::new(), common: Common::default() }
    }

    /// Returns all errors in source order, including unknown fields. If unknown fields are the only problem,
    /// returns a warning instead.
    pub(super) fn finish(mut self) -> Result<Option<String>, Vec<Finding>> {
        if self.findings.is_empty() {
            return Ok(self.warning());
        }
        self.findings.append(&mut self.ignored);
        self.findings.sort();
        Err(self.findings)
    }

    /// A warning that lists the unknown fields, each with the line of its first occurrence.
    fn warning(&self) -> Option<String> {
        let mut names = BTreeSet::new();
        let all = self.ignored.iter().filter_map(|finding| {
            let name = finding.field.last()?;
            names.insert(name).then(|| format!("{name} (line {})", finding.line))
        });
        let all: Vec<String> = all.collect();
        (!all.is_empty()).then(|| format!("ignoring {}", all.join(", ")))
    }

    fn report(&mut self, at: usize, field: &[&str], what: impl Into<String>) {
        self.findings.push(self.line_index.finding(at, field, what));
    }

    /// Parses the contents of the file. The result is meaningless if errors were reported.
    pub(super) fn nodes(&mut self, root: &Node) -> Nodes {
        let empty: &[Member] = &[];
        let members = match &root.value {
            Value::Table(members) => members,
            Value::List(_) => empty,
            _ => {
                let what = format!("expected an object with \"nodes\", found {}", root.type_name());
                self.report(root.at, &[], what);
                empty
            }
        };
        let known: [&[&str]; 12] = [
            &GROUP_TAG,
            &SECRET,
            &CLUSTER_SECRET,
            &ARCHIVE,
            &DISCOVERY_PORT,
            &NODES,
            &CLUSTERS,
            &ASK,
            &TLS,
            &LOG,
            &[BACKUP_ATTR],
            &ACCOUNTS,
        ];
        self.check_field_names(members, &[], &known);
        self.common(members, &[]);
        self.common.tls = find(members, &TLS).and_then(|member| self.tls(&[], member));
        let list = match &root.value {
            Value::List(_) => Some(root),
            _ => find(members, &NODES).map(|member| &member.node),
        };
        let nodes = self.servers(root, list);
        let clusters = find(members, &CLUSTERS).map_or_default(|member| self.clusters(member));
        let ask = find(members, &ASK).map_or_default(|member| self.addresses(&["ask"], &member.node));
        if self.common.group_tag.is_none() {
            let what = "is missing; expected the name of the cluster, such as \"east\"";
            self.report(root.at, &["groupTag"], what);
        }
        let cluster_secret = self.cluster_secret(root, members, !clusters.is_empty() || !ask.is_empty());
        let Common { group_tag, secret, discovery_port, .. } = std::mem::take(&mut self.common);
        Nodes {
            group_tag: group_tag.map_or_default(|(tag, _)| tag),
            secret: secret.map(|(secret, _)| secret),
            cluster_secret,
            discovery_port: match discovery_port {
                Some((port, _)) => Some(port),
                None if ask.is_empty() && nodes.iter().any(|node| node.tls.is_some()) => None,
                None => Some(DISCOVERY_PORT_DEFAULT),
            },
            nodes,
            clusters,
            ask,
        }
    }

    /// The secret of other clusters. It gives access to every user's messages, so clients must not know it.
    fn cluster_secret(&mut self, root: &Node, members: &[Member], is_needed: bool) -> Option<String> {
        let remedy = "give all clusters the same random \"clusterSecret\", and tell it to no client";
        let Some(member) = find(members, &CLUSTER_SECRET) else {
            if is_needed {
                let what = format!("is missing; other clusters need their own secret: {remedy}");
                self.report(root.at, &["clusterSecret"], what);
            }
            return None;
        };
        let secret = self.text(&[], member)?;
        if self.common.secret.as_ref().is_some_and(|(of_clients, _)| *of_clients == secret) {
            let what = format!("equals \"secret\", so clients could read everyone's messages: {remedy}");
            self.report(member.node.at, &[&member.name], what);
        }
        Some(secret)
    }

    /// The URL of the archive.
    pub(super) fn archive(&mut self, root: &Node) -> Option<String> {
        let member = find(root.members()?, &ARCHIVE)?;
        let url = self.text(&[], member)?;
        #[cfg(feature = "full")]
        if let Err(what) = crate::config::database::check(&url) {
            self.report(member.node.at, &[&member.name], what);
        }
        Some(url)
    }

    /// The `accounts` attribute for all servers. The chat validates it.
    pub(super) fn accounts(&mut self, root: &Node) -> Option<serde_json::Value> {
        let member = find(root.members()?, &ACCOUNTS)?;
        Some(member.node.json(self.line_index, &mut vec![member.name.clone()], &mut self.findings))
    }

    /// The `log` field, if it selects JetStream. Any other `log` field is ignored, because other programs may
    /// use that key for something else.
    pub(super) fn log(&mut self, root: &Node) -> serde_json::Map<String, serde_json::Value> {
        let Some(log) = find(root.members().unwrap_or_default(), &LOG) else { return serde_json::Map::new() };
        if log.node.member("jetstream").is_none() {
            self.ignored.push(self.line_index.finding(log.at, &["log"], "expected {\"jetstream\": {...}}"));
            return serde_json::Map::new();
        }
        let log = log.node.json(self.line_index, &mut vec!["log".to_owned()], &mut self.findings);
        log.as_object().cloned().unwrap_or_default()
    }

    /// The `backup` attribute for all servers. The backup is named after the cluster, so that clusters can
    /// share a bucket.
    pub(super) fn backup(&mut self, root: &Node, group_tag: &str) -> Option<serde_json::Value> {
        let member = find(root.members()?, &[BACKUP_ATTR])?;
        let value = member.node.json(self.line_index, &mut vec![member.name.clone()], &mut self.findings);
        if let Err(what) = Backup::read(&value, "chat") {
            self.report(member.node.at, &[&member.name], what);
        }
        let mut value = if value.is_object() { value } else { serde_json::json!({"to": value}) };
        value.as_object_mut()?.entry("name").or_insert(group_tag.into());
        Some(value)
    }

    /// Parses `list`, the list of servers in the file `root`.
    fn servers(&mut self, root: &Node, list: Option<&Node>) -> Vec<ChatNode> {
        let mut nodes = Vec::new();
        match list.map(|list| (list, &list.value)) {
            Some((list, Value::List(entries))) => {
                if entries.is_empty() {
                    self.report(list.at, &["nodes"], "is empty; expected an object for each server");
                }
                for (number, entry) in entries.iter().enumerate() {
                    nodes.extend(self.node(number, entry));
                }
                if nodes.len() == entries.len() {
                    self.check_unique(entries, &nodes);
                    self.check_tls_consistent(entries, &nodes);
                }
            }
            Some((list, _)) => {
                let what =
                    format!("expected a list with an object for each server, found {}", list.type_name());
                self.report(list.at, &["nodes"], what);
            }
            None if matches!(root.value, Value::Table(_)) => {
                self.report(
                    root.at,
                    &["nodes"],
                    "is missing; expected a list with an object for each server",
                );
            }
            None => {}
        }
        nodes
    }

    /// Parses the fields that may appear at the top level or in each node.
    fn common(&mut self, members: &[Member], path: &[&str]) {
        if let Some(member) = find(members, &GROUP_TAG)
            && let Some(tag) = self.text(path, member)
        {
            let before = self.common.group_tag.clone();
            self.check_same(path, member, before.as_ref(), &tag);
            self.common.group_tag = before.or(Some((tag, member.node.at)));
        }
        if let Some(member) = find(members, &SECRET)
            && let Some(secret) = self.text(path, member)
        {
            let before = self.common.secret.clone();
            self.check_same(path, member, before.as_ref(), &secret);
            self.common.secret = before.or(Some((secret, member.node.at)));
        }
        if let Some(member) = find(members, &DISCOVERY_PORT)
            && let Some(port) = self.port(path, member)
        {
            let before = self.common.discovery_port;
            self.check_same(path, member, before.as_ref(), &port);
            self.common.discovery_port = before.or(Some((port, member.node.at)));
        }
    }

    /// Reports a common field whose value differs from its first occurrence.
    fn check_same<T: PartialEq>(
        &mut self,
        path: &[&str],
        member: &Member,
        before: Option<&(T, usize)>,
        now: &T,
    ) {
        if let Some((before, at)) = before
            && before != now
        {
            let line = self.line_index.line(*at);
            let what = format!(
                "differs from the value in line {line}; it must be the same for all servers of a cluster"
            );
            self.report(member.node.at, &[path, &[&member.name]].concat(), what);
        }
    }

    fn node(&mut self, number: usize, entry: &Node) -> Option<ChatNode> {
        let number = number.to_string();
        let path = ["nodes", number.as_str()];
        let Some(members) = entry.members() else {
            let what = format!(
                "expected an object with id, host, internalPort and clientPort, found {}",
                entry.type_name()
            );
            self.report(entry.at, &path, what);
            return None;
        };
        let known: [&[&str]; 8] =
            [&ID, &HOST, &INTERNAL_PORT, &CLIENT_PORT, &GROUP_TAG, &SECRET, &DISCOVERY_PORT, &TLS];
        self.check_field_names(members, &path, &known);
        self.common(members, &path);
        let id = self.required(entry, members, &path, ("id", &ID)).and_then(|member| self.id(&path, member));
        let host = self.required(entry, members, &path, ("host", &HOST));
        let host = host.and_then(|member| self.text(&path, member));
        let internal = self.required(entry, members, &path, ("internalPort", &INTERNAL_PORT));
        let internal_port = internal.and_then(|member| self.port(&path, member));
        let client = self.required(entry, members, &path, ("clientPort", &CLIENT_PORT));
        let client_port = client.and_then(|member| self.port(&path, member));
        let tls = match find(members, &TLS) {
            Some(member) => self.tls(&path, member),
            None => self.common.tls.clone(),
        };
        Some(ChatNode { id: id?, host: host?, internal_port: internal_port?, client_port: client_port?, tls })
    }

    /// Parses a `tls` field, which gives the paths of the PEM files or of the folder that contains them.
    fn tls(&mut self, path: &[&str], member: &Member) -> Option<TlsSettings> {
        let path = [path, &[&member.name]].concat();
        let links = true;
        match &member.node.value {
            Value::Text(folder) if !folder.is_empty() => {
                let file = |name: &str| format!("{}/{name}", folder.strip_suffix('/').unwrap_or(folder));
                let (certificate, key) = (file("certificate.pem"), file("key.pem"));
                Some(TlsSettings {
                    certificate,
                    key,
                    authority: file("authority.pem"),
                    links,
                    names: BTreeMap::new(),
                })
            }
            Value::Table(members) => {
                self.check_field_names(members, &path, &[&CERTIFICATE, &KEY, &AUTHORITY]);
                let mut file = |name: &str, names: &[&str]| {
                    let found = find(members, names);
                    if found.is_none() {
                        let what = "is missing; expected the path of a PEM file";
                        self.report(member.node.at, &[&path[..], &[name]].concat(), what);
                    }
                    found.and_then(|member| self.text(&path, member))
                };
                let certificate = file("certificate", &CERTIFICATE);
                let (key, authority) = (file("key", &KEY), file("authority", &AUTHORITY));
                Some(TlsSettings {
                    certificate: certificate?,
                    key: key?,
                    authority: authority?,
                    links,
                    names: BTreeMap::new(),
                })
            }
            _ => {
                let what = format!(
                    "expected the folder of certificate.pem, key.pem and authority.pem, or \
                     {{\"certificate\": ..., \"key\": ..., \"authority\": ...}}, found {}",
                    member.node.type_name()
                );
                self.report(member.node.at, &path, what);
                None
            }
        }
    }

    /// Reports servers without TLS in a cluster where others use it, since they could not connect.
    fn check_tls_consistent(&mut self, entries: &[Node], nodes: &[ChatNode]) {
        // After an earlier error, a node's TLS settings may be missing only because they were invalid.
        if !self.findings.is_empty() || nodes.iter().all(|node| node.tls.is_none()) {
            return;
        }
        for (number, (entry, _)) in
            entries.iter().zip(nodes).enumerate().filter(|(_, (_, node))| node.tls.is_none())
        {
            let what = "is missing; other servers use TLS, and a cluster must use it on all servers or none";
            self.report(entry.at, &["nodes", &number.to_string(), "tls"], what);
        }
    }

    fn required<'m>(
        &mut self,
        entry: &Node,
        members: &'m [Member],
        path: &[&str],
        (name, names): (&str, &[&str]),
    ) -> Option<&'m Member> {
        let found = find(members, names);
        if found.is_none() {
            self.report(entry.at, &[path, &[name]].concat(), "is missing");
        }
        found
    }

    /// Reports servers with the same id or the same address.
    fn check_unique(&mut self, entries: &[Node], nodes: &[ChatNode]) {
        let (mut ids, mut endpoints) = (BTreeSet::new(), BTreeSet::new());
        for (number, (entry, node)) in entries.iter().zip(nodes).enumerate() {
            let number = number.to_string();
            if !ids.insert(&node.id) {
                let what = format!("{:?} is already the id of another server", node.id);
                self.report(entry.at, &["nodes", &number, "id"], what);
            }
            for (name, port) in [("internalPort", node.internal_port), ("clientPort", node.client_port)] {
                if !endpoints.insert((&node.host, port)) {
                    let what = format!("{}:{port} is used more than once", node.host);
                    self.report(entry.at, &["nodes", &number, name], what);
                }
            }
        }
    }

    fn clusters(&mut self, member: &Member) -> BTreeMap<String, Vec<String>> {
        let mut clusters = BTreeMap::new();
        let Some(members) = member.node.members() else {
            let found = member.node.type_name();
            let what =
                format!("expected an object such as {{\"west\": [\"host:port\", ...]}}, found {found}");
            self.report(member.node.at, &["clusters"], what);
            return clusters;
        };
        for cluster in members {
            let addresses = self.addresses(&["clusters", &cluster.name], &cluster.node);
            clusters.insert(cluster.name.clone(), addresses);
        }
        clusters
    }

    fn addresses(&mut self, path: &[&str], node: &Node) -> Vec<String> {
        let Value::List(entries) = &node.value else {
            let what = format!("expected a list such as [\"host:port\", ...], found {}", node.type_name());
            self.report(node.at, path, what);
            return Vec::new();
        };
        let mut addresses = Vec::new();
        for entry in entries {
            match &entry.value {
                Value::Text(text) if is_host_and_port(text) => addresses.push(text.clone()),
                _ => self.report(entry.at, path, "expected a string such as \"127.0.0.1:4201\""),
            }
        }
        addresses
    }

    fn id(&mut self, path: &[&str], member: &Member) -> Option<String> {
        let scalar = member.node.scalar().filter(|scalar| Nodes::agent(scalar).parse::<AgentId>().is_ok());
        if scalar.is_none_or(str::is_empty) {
            let what = "expected a number or a short name, of letters, digits and \"-_.\"";
            self.report(member.node.at, &[path, &[&member.name]].concat(), what);
        }
        scalar.map(str::to_owned)
    }

    fn text(&mut self, path: &[&str], member: &Member) -> Option<String> {
        match &member.node.value {
            Value::Text(text) if !text.is_empty() => Some(text.clone()),
            _ => {
                let what = format!("expected a non-empty string, found {}", member.node.type_name());
                self.report(member.node.at, &[path, &[&member.name]].concat(), what);
                None
            }
        }
    }

    fn port(&mut self, path: &[&str], member: &Member) -> Option<u16> {
        let found = member.node.scalar().unwrap_or(member.node.type_name());
        let port = member.node.scalar().and_then(|scalar| scalar.parse().ok()).filter(|port| *port != 0);
        if port.is_none() {
            let what = format!("expected a port, a whole number from 1 to 65535, found {found}");
            self.report(member.node.at, &[path, &[&member.name]].concat(), what);
        }
        port
    }

    fn check_field_names(&mut self, members: &[Member], path: &[&str], known: &[&[&str]]) {
        let mut seen = BTreeSet::new();
        for member in members {
            let field = [path, &[member.name.as_str()]].concat();
            match known.iter().find(|names| names.contains(&normalize(&member.name).as_str())) {
                None => {
                    let names: Vec<&str> = known.iter().map(|names| names[0]).collect();
                    let what =
                        format!("unknown field; expected one of {} (case does not matter)", names.join(", "));
                    let finding = self.line_index.finding(member.at, &field, what);
                    // In the TLS settings, an unknown field is always an error.
                    let is_about_tls = path.iter().any(|name| TLS.contains(&normalize(name).as_str()));
                    let to = if is_about_tls { &mut self.findings } else { &mut self.ignored };
                    to.push(finding);
                }
                Some(names) if !seen.insert(names[0]) => {
                    let what = format!("repeats the field {:?} under another name", names[0]);
                    self.report(member.at, &field, what);
                }
                Some(_) => {}
            }
        }
    }
}

fn find<'m>(members: &'m [Member], names: &[&str]) -> Option<&'m Member> {
    members.iter().find(|member| names.contains(&normalize(&member.name).as_str()))
}

/// Normalizes a name for comparisons.
fn normalize(name: &str) -> String {
    name.chars().filter(|character| !"-_".contains(*character)).flat_map(char::to_lowercase).collect()
}

fn is_host_and_port(text: &str) -> bool {
    let port = |port: &str| port.parse::<u16>().is_ok_and(|port| port != 0);
    text.rsplit_once(':').is_some_and(|(host, number)| !host.is_empty() && port(number))
}

/// The discovery port that the chat programs from the 2017 course use.
const DISCOVERY_PORT_DEFAULT: u16 = 8888;
