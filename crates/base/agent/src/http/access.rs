//! Access control for HTTP ports. Real servers and the simulator both use this module, so they enforce the
//! same rules.
//!
//! **Closed by default.** A port without users, tokens or [`HttpAccess::admit_all`] admits only the server's
//! *owner*: the user who runs it, or root. A simulation has no other users, so its clients all get in.
//!
//! **Cross-site requests.** Any page that a user has open can send requests to an HTTP port, using the user's
//! network access and stored password (CSRF). So a request is rejected if the browser reports that it comes
//! from another site, unless the user followed a link. If the request arrives at a loopback address, its
//! `Host` header must also name this machine. Without that check, another site could point its own DNS name
//! at the loopback address and count as the same origin (DNS rebinding).

use std::collections::BTreeMap;
use std::fmt;
use std::net::{IpAddr, SocketAddr};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use sha2::{Digest, Sha256};

use super::{HttpRequest, HttpResponse, HttpSettings};
use crate::SecretText;

/// Marks the requests of the server's owner. No client can send a pseudo-header.
const OWNER: &str = ":owner";
/// The headers with which a program says that it sends a request for someone else.
const PROXY_HEADERS: [&str; 4] = ["forwarded", "via", "x-forwarded-for", "x-real-ip"];

/// Who may send requests. By default, only the user who runs the server and root may, from its machine.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct HttpAccess {
    /// Users with their passwords (Basic authentication).
    pub users: BTreeMap<String, String>,
    /// Tokens for programs (Bearer authentication).
    pub tokens: Vec<String>,
    /// Other origins whose pages may send requests, such as `https://example.org`. If there is a proxy in
    /// front of this port, list its origin too.
    pub origins: Vec<String>,
    /// Admits everyone who can reach the port, unless there are users or tokens. Set it for a public port,
    /// and for an agent that authenticates its clients by itself.
    pub admit_all: bool,
}

impl fmt::Debug for HttpAccess {
    /// Omits passwords and tokens.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { users, tokens, origins, admit_all } = self;
        let mut shown = f.debug_struct("HttpAccess");
        shown.field("users", &users.keys()).field("tokens", &tokens.len());
        shown.field("origins", origins).field("admit_all", admit_all).finish()
    }
}

impl HttpAccess {
    /// Whether a request needs a password or a token.
    pub fn is_limited(&self) -> bool {
        !self.users.is_empty() || !self.tokens.is_empty()
    }

    /// Whether only the server's owner gets in.
    #[doc(hidden)]
    pub fn is_closed(&self) -> bool {
        !self.admit_all && !self.is_limited()
    }

    /// Refuses a request to a closed port unless it is the owner's own. `is_owner` is the kernel's word on
    /// the request's connection. A real server calls this before [`HttpSettings::admit`].
    #[doc(hidden)]
    pub fn refuse_strangers(&self, request: &HttpRequest, is_owner: bool) -> Result<(), HttpResponse> {
        if !self.is_closed() {
            return Ok(());
        }
        if !is_owner || request.is_proxied() {
            let why = "this port admits only the user who runs the server, on its machine and without a proxy; \
                to admit others, set \"tokens\" or \"admit_all\": true in the port's configuration";
            return Err(HttpResponse::error(403, why));
        }
        // The owner's browser has the owner's rights at every address of this machine.
        self.check_host(request)
    }

    /// Fails if the `Host` header has an unknown name, as it does after DNS rebinding.
    fn check_host(&self, request: &HttpRequest) -> Result<(), HttpResponse> {
        let Some(host) = request.header("host").filter(|host| !self.names_this_machine(host)) else {
            return Ok(());
        };
        let why = format!(
            "{host} is not a known name of this machine; to allow it, add http://{host} to \"origins\" \
             in the configuration, or start a gossip daemon with --origin http://{host}"
        );
        Err(HttpResponse::error(403, why))
    }
}

impl HttpSettings {
    /// Authorizes a request that arrived at the local address `at`. The check does not read the body. Returns
    /// the user's name, if there is one, or the error response to send to the client.
    ///
    /// An agent's host calls this before it passes a request to the agent. If the port admits only the
    /// server's owner, the host has checked the client's user before.
    pub fn admit(&self, request: &HttpRequest, at: SocketAddr) -> Result<Option<String>, HttpResponse> {
        let Self { access, .. } = self;
        if at.ip().to_canonical().is_loopback() {
            access.check_host(request)?;
        }
        if access.is_foreign(request) {
            return Err(HttpResponse::error(403, "cross-site requests are not allowed on this port"));
        }
        if !access.is_limited() {
            return Ok(None);
        }
        let user = access.user_of(request).map(|name| Some(name).filter(|name| !name.is_empty()));
        user.ok_or_else(|| {
            let scheme = if access.users.is_empty() { "Bearer" } else { "Basic" };
            let challenge = format!("{scheme} realm=\"ovid\", charset=\"UTF-8\"");
            HttpResponse::error(401, "a valid password or token is needed")
                .with_header("www-authenticate", challenge)
        })
    }
}

/// Behaviour that real servers and the simulator share.
impl HttpSettings {
    /// Validates a complete request, including its body, and converts it to the form that the agent receives.
    /// On failure, returns the response to send to the client.
    #[doc(hidden)]
    pub fn accept(&self, request: &HttpRequest, at: SocketAddr) -> Result<HttpRequest, HttpResponse> {
        let user = self.admit(request, at)?;
        if request.body.len() > self.body_bytes_max {
            return Err(self.body_too_long());
        }
        // For `HEAD`, the host omits the response body.
        let method = if request.method == "HEAD" { "GET" } else { &request.method };
        Ok(HttpRequest { user, method: method.to_owned(), ..request.clone() })
    }

    /// Returns the response for a request whose body exceeds the limit.
    #[doc(hidden)]
    pub fn body_too_long(&self) -> HttpResponse {
        HttpResponse::error(413, format!("the body is too large: the limit is {} bytes", self.body_bytes_max))
    }

    /// Returns the response for a request that the agent has not answered in time.
    #[cfg(feature = "service")]
    #[doc(hidden)]
    pub fn too_late() -> HttpResponse {
        HttpResponse::error(504, "the service did not respond in time")
    }

    /// Returns the response for a request that the agent had received, but not answered, when it stopped.
    #[cfg(feature = "service")]
    #[doc(hidden)]
    pub fn stopping() -> HttpResponse {
        HttpResponse::error(503, "the service is stopping")
    }
}

impl HttpAccess {
    /// Whether a `Host` header is an IP address, `localhost`, or the host of a permitted origin.
    #[doc(hidden)]
    pub fn names_this_machine(&self, host: &str) -> bool {
        let name = host.rsplit_once(':').filter(|(_, port)| port.bytes().all(|byte| byte.is_ascii_digit()));
        let name = name.map_or(host, |(name, _)| name);
        let is_address = name.trim_start_matches('[').trim_end_matches(']').parse::<IpAddr>().is_ok();
        is_address
            || name.eq_ignore_ascii_case("localhost")
            || self.origins.iter().any(|origin| authority_of(origin).eq_ignore_ascii_case(host))
    }

    /// Whether the browser reports that the request comes from another site's page.
    fn is_foreign(&self, request: &HttpRequest) -> bool {
        if let Some(origin) = request.header("origin") {
            let is_own =
                request.header("host").is_some_and(|host| authority_of(origin).eq_ignore_ascii_case(host));
            return !is_own && !self.origins.iter().any(|known| known.trim_end_matches('/') == origin);
        }
        // Browsers omit `Origin` for simple requests, but still send the `Sec-Fetch` headers.
        let is_link = request.header("sec-fetch-mode") == Some("navigate") && request.method == "GET";
        request.header("sec-fetch-site") == Some("cross-site") && !is_link
    }

    /// Authenticates a request. Returns the user's name, an empty name for a valid token, or `None` if the
    /// credentials are missing or wrong.
    fn user_of(&self, request: &HttpRequest) -> Option<String> {
        if let Some(given) = request.token() {
            return self.tokens.iter().any(|token| is_same_secret(token, &given)).then(String::new);
        }
        let (name, password) = request.user_and_password()?;
        let known = self.users.get(&name).filter(|known| is_same_secret(known, &password))?;
        (!known.is_empty()).then_some(name)
    }
}

impl HttpRequest {
    /// Marks a request whose connection belongs to the server's owner. For hosts, simulations and tests.
    #[doc(hidden)]
    #[must_use]
    pub fn by_owner(self) -> Self {
        self.with_header(OWNER, "")
    }

    /// Whether the request may control the server: it comes from the owner over loopback, or has `credential`
    /// as its token or password. The port needs [`Guard::MarkOwner`](crate::Guard::MarkOwner). A proxy that
    /// the owner runs does not pass on the owner's rights.
    #[doc(hidden)]
    pub fn may_control(&self, credential: Option<&SecretText>) -> bool {
        let has = |credential: &SecretText| {
            let given = self.token().or_else(|| Some(self.user_and_password()?.1));
            given.is_some_and(|given| !given.is_empty() && credential.matches(&given))
        };
        (self.header(OWNER).is_some() && !self.is_proxied()) || credential.is_some_and(has)
    }

    fn is_proxied(&self) -> bool {
        PROXY_HEADERS.iter().any(|name| self.header(name).is_some())
    }

    /// Returns the request's token. Consul clients send it in the `X-Consul-Token` header, and older Consul
    /// clients in a query parameter.
    fn token(&self) -> Option<String> {
        let is_consul = self.path.starts_with("/v1/");
        let header =
            self.credentials("bearer").or_else(|| self.header("x-consul-token").filter(|_| is_consul));
        header.map(str::to_owned).or_else(|| is_consul.then(|| self.param("token"))?)
    }

    /// Returns the credentials in the `Authorization` header, if it uses `scheme`.
    fn credentials(&self, scheme: &str) -> Option<&str> {
        let (given, credentials) = self.header("authorization")?.split_once(' ')?;
        given.eq_ignore_ascii_case(scheme).then(|| credentials.trim())
    }

    /// Returns the unverified user name and password from Basic authentication.
    #[doc(hidden)]
    pub fn user_and_password(&self) -> Option<(String, String)> {
        let pair = STANDARD.decode(self.credentials("basic")?).ok()?;
        let (name, password) = str::from_utf8(&pair).ok()?.split_once(':')?;
        Some((name.to_owned(), password.to_owned()))
    }
}

/// Returns the host and port of an origin.
fn authority_of(origin: &str) -> &str {
    let authority = origin.split_once("://").map_or(origin, |(_, authority)| authority);
    authority.trim_end_matches('/')
}

/// Compares two secrets without leaking them through timing, by comparing only their hashes.
pub fn is_same_secret(known: &str, given: &str) -> bool {
    Sha256::digest(known) == Sha256::digest(given)
}

#[cfg(test)]
mod tests {
    use super::*;

    const HERE: ([u8; 4], u16) = ([127, 0, 0, 1], 8080);

    fn status(settings: &HttpSettings, request: &HttpRequest) -> Result<Option<String>, u16> {
        settings.admit(request, HERE.into()).map_err(|response| response.status)
    }

    fn get(headers: &[(&str, &str)]) -> HttpRequest {
        headers
            .iter()
            .fold(HttpRequest::new("GET", "/"), |request, (name, value)| request.with_header(name, *value))
    }

    #[test]
    fn pages_of_other_sites_are_refused() {
        let open = HttpSettings::default();
        let host = ("host", "127.0.0.1:8080");
        for (header, admitted) in [
            (("accept", "*/*"), true),
            (("origin", "http://127.0.0.1:8080"), true),
            (("origin", "http://127.0.0.1:9000"), false),
            (("origin", "https://evil.example"), false),
            (("origin", "null"), false),
            (("sec-fetch-site", "cross-site"), false),
            (("sec-fetch-site", "same-origin"), true),
        ] {
            assert_eq!(status(&open, &get(&[host, header])).is_ok(), admitted, "{header:?}");
        }
        let link = get(&[host, ("sec-fetch-site", "cross-site"), ("sec-fetch-mode", "navigate")]);
        assert_eq!(status(&open, &link), Ok(None));
        let mut form = link.clone();
        form.method = "POST".to_owned();
        assert_eq!(status(&open, &form), Err(403));
    }

    #[test]
    fn control_needs_the_owner_without_a_proxy_or_the_credential() {
        let credential = SecretText::from("t0ken".to_owned());
        let may = |request: HttpRequest| [None, Some(&credential)].map(|known| request.may_control(known));
        assert_eq!(may(get(&[]).by_owner()), [true, true]);
        assert_eq!(may(get(&[])), [false, false]);
        assert_eq!(may(get(&[("x-forwarded-for", "10.0.0.1")]).by_owner()), [false, false]);
        assert_eq!(may(get(&[("authorization", "Bearer t0ken"), ("via", "1.1 a")])), [false, true]);
        assert_eq!(may(get(&[("authorization", "Basic OnQwa2Vu")])), [false, true]);
        assert_eq!(may(get(&[("authorization", "Bearer token")])), [false, false]);
        assert!(!get(&[("authorization", "Basic Og==")]).may_control(Some(&String::new().into())));
    }

    #[test]
    fn a_port_is_the_owners_until_a_setting_admits_others() {
        let admitted = |access: &HttpAccess, header| {
            [true, false].map(|is_owner| access.refuse_strangers(&get(&[header]), is_owner).is_ok())
        };
        let closed = HttpAccess::default();
        assert_eq!(admitted(&closed, ("host", "10.0.0.1:80")), [true, false]);
        assert_eq!(admitted(&closed, ("x-forwarded-for", "10.0.0.1")), [false, false]);
        assert_eq!(admitted(&closed, ("host", "evil.example")), [false, false]);
        let open = HttpAccess { admit_all: true, ..HttpAccess::default() };
        assert_eq!(admitted(&open, ("via", "1.1 a")), [true, true]);
        let access = HttpAccess { tokens: vec!["t0ken".to_owned()], ..open };
        assert_eq!(status(&HttpSettings { access, ..HttpSettings::default() }, &get(&[])), Err(401));
    }

    #[test]
    fn dns_rebinding_is_rejected() {
        let rebound = get(&[("host", "evil.example:8080"), ("origin", "http://evil.example:8080")]);
        assert_eq!(status(&HttpSettings::default(), &rebound), Err(403));
        for host in ["localhost", "LOCALHOST:80", "[::1]:8080", "127.0.0.1"] {
            assert_eq!(status(&HttpSettings::default(), &get(&[("host", host)])), Ok(None), "{host}");
        }
        let access = HttpAccess { origins: vec!["https://ovid.example".to_owned()], ..HttpAccess::default() };
        let behind_proxy = HttpSettings { access, ..HttpSettings::default() };
        let request = get(&[("host", "ovid.example"), ("origin", "https://ovid.example")]);
        assert_eq!(status(&behind_proxy, &request), Ok(None));
        let elsewhere =
            HttpSettings::default().admit(&get(&[("host", "a.example")]), ([10, 0, 0, 1], 80).into());
        assert_eq!(elsewhere, Ok(None));
    }

    #[test]
    fn users_need_their_password_and_programs_a_token() {
        let users =
            BTreeMap::from([("anna".to_owned(), "a:b".to_owned()), ("none".to_owned(), String::new())]);
        let access = HttpAccess { users, tokens: vec!["t0ken".to_owned()], ..HttpAccess::default() };
        let settings = HttpSettings { access, ..HttpSettings::default() };
        let basic = |pair: &str| format!("Basic {}", STANDARD.encode(pair));
        let answer = |header: &str| status(&settings, &get(&[("authorization", header)]));
        assert_eq!(answer(&basic("anna:a:b")), Ok(Some("anna".to_owned())));
        assert_eq!(answer("bearer t0ken"), Ok(None));
        for wrong in
            [&basic("anna:a"), &basic("ben:a:b"), &basic("none:"), "Bearer x", "Basic !", "t0ken", ""]
        {
            assert_eq!(answer(wrong), Err(401), "{wrong}");
        }
        assert_eq!(status(&settings, &get(&[])), Err(401));
        for (path, token, result) in
            [("/v1/kv/a", "t0ken", Ok(None)), ("/v1/kv/a", "x", Err(401)), ("/a", "t0ken", Err(401))]
        {
            let in_header = HttpRequest::new("GET", path).with_header("x-consul-token", token);
            assert_eq!(status(&settings, &in_header), result);
            assert_eq!(status(&settings, &HttpRequest::new("GET", &format!("{path}?token={token}"))), result);
        }
        assert!(!format!("{settings:?}").contains("a:b"));
    }
}
