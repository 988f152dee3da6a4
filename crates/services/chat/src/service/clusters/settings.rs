//! The configuration of discovery and of other clusters.

use std::collections::BTreeMap;
use std::fmt;
use std::net::SocketAddr;

use ovid_agent::{Mistake, SecretText, Setup};

/// A secret that a cluster shares with its clients or with other clusters. It is never displayed.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct SharedSecret(SecretText);

impl SharedSecret {
    /// Wraps `text` as a secret.
    pub(crate) fn new(text: impl Into<String>) -> Self {
        Self(text.into().into())
    }

    /// Whether `given` equals the secret. The running time does not depend on how similar they are.
    pub(crate) fn is(&self, given: &str) -> bool {
        self.0.matches(given)
    }

    /// The secret itself, to be sent to clusters and clients that know it.
    pub(in crate::service) fn reveal(&self) -> &str {
        self.0.expose()
    }
}

impl fmt::Debug for SharedSecret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("SharedSecret(...)")
    }
}

/// The validated settings for this cluster and its connections to others.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ClusterSettings {
    /// The name of this cluster, the same on all its servers.
    pub group_tag: String,
    /// The secret that clients need for discovery. If it is unset, clients cannot discover servers.
    pub secret: Option<SharedSecret>,
    /// The secret that other clusters must present. It gives access to every user's messages, so it
    /// differs from the secret that clients know. If it is unset, there are no other clusters.
    pub between: Option<SharedSecret>,
    /// The UDP address on which the leader answers discovery requests from clients and clusters.
    pub discovery: Option<SocketAddr>,
    /// The configured clusters, with their servers' client addresses.
    pub clusters: BTreeMap<String, Vec<SocketAddr>>,
    /// The discovery addresses of other clusters, which are polled periodically.
    pub ask: Vec<SocketAddr>,
    /// The `host:port` at which clients and other clusters reach this server.
    pub own: String,
    /// Whether connections to other clusters are encrypted (TLS).
    pub tls: bool,
}

impl ClusterSettings {
    /// Reads the attributes `group_tag`, `secret`, `cluster_secret`, `discovery`, `clusters` and `ask`. `own`
    /// is the `host:port` at which clients reach this server.
    pub(crate) fn configure(setup: &mut Setup<'_>, own: &str, tls: bool) -> Result<Self, Mistake> {
        let group_tag: String = setup.attr_or("group_tag", GROUP_TAG_DEFAULT.to_owned())?;
        check_tag(&group_tag).map_err(|what| Mistake::in_attr("group_tag", what))?;
        let secret = secret(setup, "secret")?;
        let between = self::secret(setup, "cluster_secret")?;
        if between.is_some() && between == secret {
            let what = format!("equals \"secret\", so clients could read everyone's messages: {OWN_SECRET}");
            return Err(Mistake::in_attr("cluster_secret", what));
        }
        let discovery = setup.attr::<String>("discovery")?;
        let discovery = discovery.map(|text| address("discovery", &text)).transpose()?;
        let mut clusters = BTreeMap::new();
        for (tag, texts) in setup.attr_or::<BTreeMap<String, Vec<String>>>("clusters", BTreeMap::new())? {
            check_tag(&tag).map_err(|what| Mistake::in_attr("clusters", what))?;
            if tag == group_tag {
                let what = format!("{tag:?} is this cluster itself; list only other clusters");
                return Err(Mistake::in_attr("clusters", what));
            }
            let addresses = addresses("clusters", &texts)?;
            if addresses.is_empty() || addresses.len() > ADDRESSES_MAX {
                let what = format!("expected 1 to {ADDRESSES_MAX} addresses of {tag:?}");
                return Err(Mistake::in_attr("clusters", what));
            }
            clusters.insert(tag, addresses);
        }
        if clusters.len() > CLUSTERS_MAX {
            return Err(Mistake::in_attr("clusters", format!("expected at most {CLUSTERS_MAX} clusters")));
        }
        let ask = addresses("ask", &setup.attr_or::<Vec<String>>("ask", Vec::new())?)?;
        if ask.len() > ASK_MAX {
            return Err(Mistake::in_attr("ask", format!("expected at most {ASK_MAX} addresses")));
        }
        for (name, is_set) in [("clusters", !clusters.is_empty()), ("ask", !ask.is_empty())] {
            if is_set && between.is_none() {
                let what = format!("other clusters need their own secret: {OWN_SECRET}");
                return Err(Mistake::in_attr(name, what));
            }
        }
        if discovery.is_some() && secret.is_none() && between.is_none() {
            let what = "needs the attribute \"secret\" for clients, or \"cluster_secret\" for other clusters";
            return Err(Mistake::in_attr("discovery", what));
        }
        if !ask.is_empty() && discovery.is_none() {
            let what = "needs the attribute \"discovery\", the address from which other clusters are polled";
            return Err(Mistake::in_attr("ask", what));
        }
        Ok(Self { group_tag, secret, between, discovery, clusters, ask, own: own.to_owned(), tls })
    }
}

fn secret(setup: &mut Setup<'_>, name: &str) -> Result<Option<SharedSecret>, Mistake> {
    let secret: Option<String> = setup.attr(name)?;
    if secret.as_deref().is_some_and(|secret| secret.is_empty() || secret.len() > SECRET_BYTES_MAX) {
        let what =
            format!("a secret must have 1 to {SECRET_BYTES_MAX} bytes; omit the attribute to use no secret");
        return Err(Mistake::in_attr(name, what));
    }
    Ok(secret.map(SharedSecret::new))
}

/// Validates the tag (the name) of a cluster.
pub(in crate::service) fn check_tag(tag: &str) -> Result<(), String> {
    let plain = !tag.chars().any(char::is_control);
    if (1..=TAG_BYTES_MAX).contains(&tag.len()) && plain {
        return Ok(());
    }
    Err(format!("the tag of a cluster must have 1 to {TAG_BYTES_MAX} bytes, none of them control characters"))
}

fn addresses(name: &str, texts: &[String]) -> Result<Vec<SocketAddr>, Mistake> {
    texts.iter().map(|text| address(name, text)).collect()
}

fn address(name: &str, text: &str) -> Result<SocketAddr, Mistake> {
    let expected = "expected an address and a port such as \"127.0.0.1:8888\"";
    match text.parse::<SocketAddr>() {
        Ok(address) if address.port() != 0 => Ok(address),
        Ok(_) => Err(Mistake::in_attr(name, format!("{expected}; port 0 is not allowed in {text:?}"))),
        Err(_) => Err(Mistake::in_attr(name, format!("{expected}, not {text:?}"))),
    }
}

/// The remedy for a missing or unsafe `cluster_secret`.
const OWN_SECRET: &str = "give all clusters the same random \"cluster_secret\", and tell it to no client";
/// The default cluster tag.
const GROUP_TAG_DEFAULT: &str = "chat";
/// The longest tag of a cluster, in bytes.
pub(in crate::service) const TAG_BYTES_MAX: usize = 64;
const SECRET_BYTES_MAX: usize = 256;
/// The maximum number of other clusters that a server remembers.
pub(in crate::service) const CLUSTERS_MAX: usize = 64;
/// The maximum number of known addresses per cluster.
pub(in crate::service) const ADDRESSES_MAX: usize = 16;
const ASK_MAX: usize = 64;

#[cfg(test)]
mod tests {
    use ovid_agent::Attrs;

    use super::*;

    fn configured(attrs: &str) -> Result<ClusterSettings, String> {
        let attrs: Attrs = serde_json::from_str(attrs).expect("an object");
        let mut setup = Setup::new("chat-1", &attrs, &[], 1);
        let settings = ClusterSettings::configure(&mut setup, "127.0.0.1:4001", false);
        settings.map_err(|mistake| mistake.to_string())
    }

    #[test]
    fn a_secret_is_compared_and_never_shown() {
        let secret = SharedSecret::new("open sesame");
        assert!(secret.is("open sesame"));
        for wrong in ["", "open sesam", "open sesame ", "Open sesame"] {
            assert!(!secret.is(wrong), "{wrong:?}");
        }
        assert_eq!(format!("{secret:?}"), "SharedSecret(...)");
    }

    #[test]
    fn all_attributes_are_read() {
        let settings = configured(
            r#"{"group_tag": "east", "secret": "s", "discovery": "127.0.0.1:8888", "ask": ["127.0.0.2:8888"],
                "cluster_secret": "t", "clusters": {"west": ["10.0.0.1:4001", "[::1]:4002"]}}"#,
        )
        .expect("valid settings");
        assert_eq!(settings.group_tag, "east");
        assert_eq!(settings.clusters["west"].len(), 2);
        assert!(settings.secret.is_some_and(|secret| secret.is("s")));
        assert!(settings.between.is_some_and(|secret| secret.is("t")));
        assert_eq!(configured(r#"{"secret": "s"}"#).expect("valid settings").between, None);
        assert_eq!(configured("{}").expect("valid settings").group_tag, GROUP_TAG_DEFAULT);
    }

    #[test]
    fn errors_say_what_is_expected() {
        for (attrs, what) in [
            (r#"{"group_tag": ""}"#, "attrs.group_tag: the tag of a cluster must have 1 to 64 bytes"),
            (r#"{"cluster_secret": ""}"#, "attrs.cluster_secret: a secret must have 1 to 256 bytes"),
            (r#"{"secret": ""}"#, "attrs.secret: a secret must have 1 to 256 bytes"),
            (r#"{"discovery": "127.0.0.1:8888"}"#, "attrs.discovery: needs the attribute \"secret\""),
            (r#"{"secret": "s", "discovery": "here"}"#, "attrs.discovery: expected an address and a port"),
            (r#"{"secret": "s", "clusters": {"chat": ["127.0.0.1:1"]}}"#, "\"chat\" is this cluster itself"),
            (r#"{"secret": "s", "clusters": {"west": []}}"#, "expected 1 to 16 addresses of \"west\""),
            (r#"{"secret": "s", "clusters": {"west": ["127.0.0.1:0"]}}"#, "port 0 is not allowed"),
            (r#"{"cluster_secret": "s", "ask": ["127.0.0.1:1"]}"#, "ask: needs the attribute \"discovery\""),
            (r#"{"secret": "s", "ask": ["127.0.0.1:1"]}"#, "attrs.ask: other clusters need their own secret"),
            (r#"{"secret": "s", "clusters": {"west": ["127.0.0.1:1"]}}"#, OWN_SECRET),
            (r#"{"secret": "s", "cluster_secret": "s"}"#, "attrs.cluster_secret: equals \"secret\""),
        ] {
            let error = configured(attrs).expect_err(attrs);
            assert!(error.contains(what), "{error}");
        }
    }
}
