//! Authorisation for gossiperl's REST API: two daemon-wide users, and one token per overlay (cluster).

use std::fmt;

use ovid_agent::{HttpRequest, HttpResponse, is_same_secret};

/// The API's users and passwords. If a user is not configured, the endpoints that require that user are
/// unavailable.
#[derive(Clone, Default, PartialEq, Eq)]
pub(crate) struct Access {
    /// The user who may add overlays.
    pub rest_user: Option<(String, String)>,
    /// The user who may list all tokens and reload the configuration.
    pub superuser: Option<(String, String)>,
    /// Whether the daemon has a configuration file to reload.
    pub has_file: bool,
}

impl fmt::Debug for Access {
    /// Omits the passwords.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = |user: &Option<(String, String)>| user.as_ref().map(|(name, _)| name.clone());
        let mut shown = f.debug_struct("Access");
        shown.field("rest_user", &name(&self.rest_user)).field("superuser", &name(&self.superuser));
        shown.field("has_file", &self.has_file).finish()
    }
}

impl Access {
    pub(super) fn check_rest_user(&self, request: &HttpRequest) -> Result<(), HttpResponse> {
        check(request, self.rest_user.as_ref(), "the REST user is not configured")
    }

    pub(super) fn check_superuser(&self, request: &HttpRequest) -> Result<(), HttpResponse> {
        check(request, self.superuser.as_ref(), "the superuser is not configured")
    }
}

/// Checks an overlay's token. The request carries it either in the `x-session-token` header, or as the
/// password of HTTP Basic authentication with the overlay's name as the user.
pub(super) fn check_token(request: &HttpRequest, overlay: &str, token: &str) -> Result<(), HttpResponse> {
    let is_right = match request.header("x-session-token") {
        Some(given) => is_same_secret(given, token),
        None => request
            .user_and_password()
            .is_some_and(|(name, given)| name == overlay && is_same_secret(&given, token)),
    };
    if is_right { Ok(()) } else { Err(unauthorized()) }
}

fn check(request: &HttpRequest, user: Option<&(String, String)>, absent: &str) -> Result<(), HttpResponse> {
    let (name, password) = user.ok_or_else(|| HttpResponse::error(412, absent))?;
    match request.user_and_password() {
        Some((given, with)) if given == *name && is_same_secret(&with, password) => Ok(()),
        _ => Err(unauthorized()),
    }
}

fn unauthorized() -> HttpResponse {
    let challenge = "Basic realm=\"gossip overlays\", charset=\"UTF-8\"";
    HttpResponse::error(401, "a valid password or token is needed").with_header("www-authenticate", challenge)
}
