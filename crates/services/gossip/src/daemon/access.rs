//! Decides whether an HTTP request is served. A request has to pass each of these checks:
//!
//! 1. Consul's `http_config`: the blocked endpoints, and the networks that may write.
//! 2. For an administrative route, the daemon's owner or a credential.
//! 3. For any other route, the owner, a token, a policy or `admit_all`. Everyone else is a *stranger*, and
//!    gets only [the routes of discovery](routes::is_discovery).
//! 4. The [ACLs](super::acl). [`routes`] has the right that each route needs. Lists are filtered instead, by
//!    [`Directory::seen_with`](super::directory::Directory::seen_with), the page and the quorum.
//!
//! **Invariants.**
//! - A request that waits carries its token's id in `user`, and gets the rights that the token has when it is
//!   answered. A reload that revokes a token therefore also ends its blocking queries. Only a request that
//!   was admitted without ACLs and without limits has no `user`.
//! - A script check needs the owner or a token, whatever else admits a client.

mod network;
mod routes;

use std::borrow::Cow;

use ovid_agent::{HttpRequest, HttpResponse, NetworkRequest, Outbox, Output, PortId};
use serde::{Deserialize, Serialize};

pub(crate) use self::network::Network;
use self::routes::Audience;
pub(super) use self::routes::authorize_registration;
use super::acl::{ANONYMOUS, Acl, DENIED, DISCOVERY, Enforcement, Level, Resource, Rights, STRANGER, Tokens};
use super::model::{Command, Probe};
use super::quorum::packet::Local;
use super::requests::Addressee;
use super::{Gossip, HTTP, refused};

/// The restrictions in Consul's files. A reload replaces them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Restrictions {
    pub(crate) acl: Option<Acl>,
    /// The prefixes of the paths that nobody may use.
    pub(crate) blocked: Vec<String>,
    /// The networks from which requests other than `GET` may come. Empty for all.
    pub(crate) writers: Vec<Network>,
    pub(crate) hides_page: bool,
}

impl Restrictions {
    pub(crate) fn denies_by_default(&self) -> bool {
        self.acl.as_ref().is_some_and(|acl| acl.denies)
    }

    /// Applies the restrictions that do not depend on a token.
    pub(super) fn screen(&self, request: &HttpRequest) -> Result<(), HttpResponse> {
        if !self.blocked.is_empty() {
            let paths = routes::consul_paths(request);
            let is_blocked = |prefix: &&String| paths.iter().any(|path| path.starts_with(*prefix));
            if let Some(prefix) = self.blocked.iter().find(is_blocked) {
                return Err(refused(403, format!("http_config.block_endpoints blocks {prefix}")));
            }
        }
        let is_writer = |network: &Network| request.peer.is_some_and(|peer| network.contains(peer.ip()));
        if !self.writers.is_empty() && request.method != "GET" && !self.writers.iter().any(is_writer) {
            return Err(refused(403, "http_config.allow_write_http_from does not include your address"));
        }
        if self.hides_page && request.path == "/" {
            return Err(refused(404, "the web page is turned off by the setting ui or ui_config.enabled"));
        }
        Ok(())
    }
}

impl Gossip {
    /// Checks the client's credentials. Returns its rights, and the request with its token's id.
    pub(super) fn admit<'r>(
        &self,
        port: PortId,
        request: &'r HttpRequest,
        path: &[&str],
    ) -> Result<(Cow<'r, HttpRequest>, Rights), HttpResponse> {
        if routes::audience(request, path) == Audience::Owner && !self.may_administer(request, path) {
            let why = "this command is only for the daemon's user and root, over loopback: run it as one of \
                       them, or start the daemon with --token and pass that token";
            return Err(refused(403, why));
        }
        let request = match self.identify(port, request, path)? {
            None => Cow::Borrowed(request),
            user => Cow::Owned(HttpRequest { user, ..request.clone() }),
        };
        let rights = self.authorize(&request)?;
        Ok((request, rights))
    }

    /// The id of the token whose rights a request gets, or `None` if it needs none.
    fn identify(
        &self,
        port: PortId,
        request: &HttpRequest,
        path: &[&str],
    ) -> Result<Option<String>, HttpResponse> {
        let has_acls = self.tokens.enforcement != Enforcement::Off;
        let token = || has_acls.then(|| self.tokens.identify(secrets(request).next().as_deref()));
        // The ACLs refuse a secret that they do not know.
        let has_acl_token = || has_acls && secrets(request).next().is_some_and(|secret| secret != ANONYMOUS);
        if request.may_control(None) || self.has_own_token(request) || has_acl_token() {
            return Ok(token());
        }
        let (is_guarded, denies) = (self.needs_token_at(port), self.tokens.enforcement == Enforcement::Deny);
        if self.settings.admit_all && !is_guarded {
            return Ok(token());
        }
        if routes::is_discovery(request, path) {
            return Ok(if denies { token() } else { Some(DISCOVERY.to_owned()) });
        }
        if denies && !is_guarded {
            return Ok(token());
        }
        if self.tokens.admit_strangers() && !is_guarded {
            return Ok(Some(STRANGER.to_owned()));
        }
        let remedy = if self.settings.token.is_some() {
            "others send the daemon's token, in the header Authorization: Bearer TOKEN"
        } else {
            "to admit others, start the daemon with --token and give them that token, or with --admit-all"
        };
        Err(refused(
            403,
            format!("{DENIED}: this is only for the daemon's user and root, over loopback; {remedy}"),
        ))
    }

    /// Refuses a script check from a client that has not proved who it is, because the script would run as
    /// the daemon's user.
    pub(super) fn authorize_scripts(
        &self,
        request: &HttpRequest,
        command: &Command,
    ) -> Result<(), HttpResponse> {
        let checks = match command {
            Command::Register { checks, .. } => &checks[..],
            Command::RegisterCheck { check } => std::slice::from_ref(check),
            _ => &[],
        };
        if !checks.iter().any(|check| matches!(check.probe, Probe::Script { .. }))
            || request.may_control(None)
            || self.has_own_token(request)
            || secrets(request).next().is_some_and(|secret| self.tokens.authenticate(&secret).is_some())
        {
            return Ok(());
        }
        let why = "a check that runs a command is only for the daemon's user and root, over loopback; others \
                   need the daemon's --token or an ACL token";
        Err(refused(403, format!("{DENIED}: {why}")))
    }

    /// With ACLs, tells the clients in `out` the default policy, as Consul does in every response.
    pub(super) fn announce_default_policy(&self, out: &mut Outbox<Local>) {
        const HEADER: &str = "x-consul-default-acl-policy";
        let Some(policy) = self.tokens.enforcement.default_policy() else { return };
        for mut output in out.drain().collect::<Vec<_>>() {
            if let Output::Outside(NetworkRequest::Respond { response, .. }) = &mut output
                && response.header(HEADER).is_none()
            {
                response.headers.push((HEADER.to_owned(), policy.to_owned()));
            }
            out.push(output);
        }
    }

    /// Applies the ACLs to a request that [`Self::admit`] has returned.
    pub(super) fn authorize(&self, request: &HttpRequest) -> Result<Rights, HttpResponse> {
        let id = request.user.as_deref();
        if !self.tokens.are_checked() {
            return self.tokens.rights(id);
        }
        let rights = match routes::audience(request, &request.segments()) {
            Audience::Anyone => return Ok(self.tokens.rights(id).unwrap_or_else(|_| Rights::none())),
            Audience::Clients => self.tokens.rights(id)?,
            Audience::Owner if matches!(&*request.path, "/api/backup" | "/api/restore") => {
                self.tokens.rights(id)?
            }
            // An operator needs these routes to notice a lockout, and to end it.
            Audience::Operators | Audience::Owner => self.tokens.rights_despite_lockout(id)?,
        };
        let directory = match self.overlay_of(request) {
            Ok(Addressee::Own(index)) => Some(&self.overlays[index].directory),
            // The lists of such a cluster, which has only members and events, are not filtered.
            Ok(Addressee::Gossiperl(_)) => {
                rights.require_all(Resource::Node, "", Level::Read)?;
                rights.require_all(Resource::Event, "", Level::Read)?;
                None
            }
            Err(_) => None,
        };
        routes::authorize(&rights, request, &self.settings.name, directory)?;
        Ok(rights)
    }

    /// Puts reloaded restrictions into effect.
    pub(super) fn restrict(&mut self, restrictions: Restrictions, out: &mut Outbox<Local>) {
        let former = std::mem::replace(&mut self.settings.restrictions, restrictions);
        if former.acl != self.settings.restrictions.acl {
            self.tokens = Tokens::new(self.settings.restrictions.acl.as_ref(), self.settings.token.as_ref());
            self.quorum.enforcement = self.tokens.enforcement;
            self.tokens.lockout = self.lockout();
            self.reauthorize(out);
        }
    }

    /// Begins or ends a lockout when the voters' ACLs have changed.
    pub(super) fn follow_voters(&mut self, out: &mut Outbox<Local>) {
        let lockout = self.lockout();
        if lockout != self.tokens.lockout {
            self.tokens.lockout = lockout;
            self.reauthorize(out);
        }
    }

    fn lockout(&self) -> Option<String> {
        let mut voters = self.overlays.first()?.adverts.iter();
        let (voter, advert) = voters
            .find(|(name, advert)| advert.acl > self.tokens.enforcement && **name != self.settings.name)?;
        let policy = advert.acl.default_policy()?;
        Some(format!(
            "this daemon serves no client, because the voter {voter} has ACLs with the default policy \
             {policy} and this daemon does not: copy the voter's acl settings, policies and tokens, and reload"
        ))
    }

    /// Applies changed tokens to the clients that are waiting. Browsers open their streams again.
    fn reauthorize(&mut self, out: &mut Outbox<Local>) {
        self.quorum.reauthorize(&self.tokens, out);
        self.overlays.iter_mut().for_each(|overlay| overlay.page.end_streams(out));
        if let Some(bridge) = &mut self.bridge {
            bridge.end_streams(out);
        }
    }

    /// Whether only a token admits others to a port. If the daemon has a `--token`, that holds beyond
    /// loopback, so that a setting which is meant for the users of this host does not admit the network.
    fn needs_token_at(&self, port: PortId) -> bool {
        let at = self.settings.http_ports().nth((port.0 - HTTP.0) as usize);
        self.settings.token.is_some() && !at.is_some_and(|(at, _)| at.ip().is_loopback())
    }

    /// A management token counts as a credential, except for a rotation, which reveals the cluster key.
    fn may_administer(&self, request: &HttpRequest, path: &[&str]) -> bool {
        let rights = secrets(request).next().and_then(|secret| self.tokens.authenticate(&secret));
        let manages = rights.is_some_and(|rights| rights.allows(Resource::Acl, "", Level::Write));
        request.may_control(None)
            || self.has_own_token(request)
            || (manages && path != ["api", "keys", "rotate"])
    }

    fn has_own_token(&self, request: &HttpRequest) -> bool {
        self.settings.token.as_ref().is_some_and(|token| secrets(request).any(|given| token.matches(&given)))
    }
}

/// The tokens that a request carries, in Consul's order of precedence.
fn secrets(request: &HttpRequest) -> impl Iterator<Item = Cow<'_, str>> {
    let authorization = request.header("authorization").and_then(|value| value.split_once(' '));
    let bearer = authorization.filter(|(scheme, _)| !scheme.eq_ignore_ascii_case("basic"));
    let bearer = bearer.map(|(_, token)| token.trim());
    let headers = [request.header("x-consul-token"), bearer, request.header("x-session-token")];
    let all = request.param("token").map(Cow::Owned).into_iter();
    all.chain(headers.into_iter().flatten().map(Cow::Borrowed)).filter(|secret| !secret.is_empty())
}
