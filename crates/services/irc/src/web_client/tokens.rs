//! Session tokens and the cookies that carry them.

use std::fmt;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use hmac::{Hmac, KeyInit as _, Mac as _};
use ovid_agent::{Conn, HttpRequest, HttpResponse, Secret};
use sha2::Sha256;

use crate::WEB_CLIENTS_FROM;

/// Issues and verifies tokens. A token consists of the session number and an HMAC, so no token has to be
/// stored.
pub(super) struct Tokens {
    secret: [u8; 32],
    /// Whether cookies get the `Secure` attribute.
    tls: bool,
}

/// The session cookie. Its value is the token, followed by `~` and the service's credential if there is one.
#[derive(Debug)]
pub(super) struct Cookie {
    name: String,
    is_secure: bool,
}

impl fmt::Debug for Tokens {
    /// Omits the secret.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Tokens").finish_non_exhaustive()
    }
}

impl Tokens {
    pub(super) fn new(secret: [u8; 32], tls: bool) -> Self {
        Self { secret, tls }
    }

    /// The number of the first session. It differs after each restart, so that an event id from before the
    /// restart is not mistaken for one of a new session.
    pub(super) fn first_session(&self) -> Conn {
        let digest = self.mac(b"ovid page sessions", &[]).finalize().into_bytes();
        let number = digest.iter().take(7).fold(0, |number, byte| number << 8 | u64::from(*byte));
        Conn(WEB_CLIENTS_FROM.0 + number)
    }

    /// Hashes a credential. Unlike credentials, digests need no constant-time comparison.
    pub(super) fn digest(&self, credential: &Secret) -> [u8; 32] {
        self.mac(b"ovid page login", &credential.0).finalize().into_bytes().into()
    }

    pub(super) fn token(&self, session: Conn) -> String {
        let signature = self.signature(session).finalize().into_bytes();
        format!("{:x}.{}", session.0, URL_SAFE_NO_PAD.encode(signature))
    }

    /// The session that a request's bearer token or cookie identifies.
    pub(super) fn client_of(&self, request: &HttpRequest) -> Option<Conn> {
        let bearer = request.header("authorization").and_then(|value| value.split_once(' '));
        let token = match bearer {
            Some((scheme, token)) if scheme.eq_ignore_ascii_case("bearer") => token.trim(),
            _ => cookie_value(request)?.split('~').next()?,
        };
        let (number, signature) = token.split_once('.')?;
        let session = Conn(u64::from_str_radix(number, 16).ok()?);
        // `verify_slice` compares in constant time.
        self.signature(session).verify_slice(&URL_SAFE_NO_PAD.decode(signature).ok()?).ok()?;
        Some(session)
    }

    pub(super) fn cookie(&self, request: &HttpRequest) -> Cookie {
        Cookie { name: cookie_name(request), is_secure: self.tls }
    }

    fn signature(&self, session: Conn) -> Hmac<Sha256> {
        self.mac(b"ovid page 1", &session.0.to_be_bytes())
    }

    fn mac(&self, purpose: &[u8], bytes: &[u8]) -> Hmac<Sha256> {
        let mut mac = Hmac::<Sha256>::new_from_slice(&self.secret).expect("HMAC accepts keys of any length");
        mac.update(purpose);
        mac.update(bytes);
        mac
    }
}

impl Cookie {
    pub(super) fn set(
        &self,
        response: HttpResponse,
        token: &str,
        credential: Option<&Secret>,
    ) -> HttpResponse {
        let credential = credential.map(|credential| format!("~{}", URL_SAFE_NO_PAD.encode(&credential.0)));
        self.put(response, &format!("{token}{}", credential.unwrap_or_default()), COOKIE_SECONDS)
    }

    pub(super) fn delete(&self, response: HttpResponse) -> HttpResponse {
        self.put(response, "", 0)
    }

    fn put(&self, response: HttpResponse, value: &str, age: u32) -> HttpResponse {
        let (name, secure) = (&self.name, if self.is_secure { "; Secure" } else { "" });
        let cookie = format!("{name}={value}; Path=/; Max-Age={age}; HttpOnly; SameSite=Strict{secure}");
        response.with_header("set-cookie", cookie)
    }
}

/// The credential in a request's cookie. Only the service can verify it.
pub(super) fn credential_of(request: &HttpRequest) -> Option<Secret> {
    let (_, credential) = cookie_value(request)?.split_once('~')?;
    Some(Secret(URL_SAFE_NO_PAD.decode(credential).ok()?.into()))
}

fn cookie_value(request: &HttpRequest) -> Option<&str> {
    let name = cookie_name(request);
    let mut cookies = request.header("cookie")?.split(';').filter_map(|cookie| cookie.trim().split_once('='));
    Some(cookies.find(|(key, _)| *key == name)?.1)
}

/// The name of the session cookie. Browsers send a cookie to all ports of a host, so the name includes the
/// port. This gives each server on the host its own cookie.
fn cookie_name(request: &HttpRequest) -> String {
    let port = request.header("host").and_then(|host| host.rsplit_once(':')).map_or("", |(_, port)| port);
    let port: String = port.chars().filter(char::is_ascii_digit).take(5).collect();
    format!("chat-{port}")
}

/// The cookie's lifetime. The session may expire earlier.
const COOKIE_SECONDS: u32 = 30 * 24 * 3600;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_token_of_a_session_opens_it() {
        let (tokens, session) = (Tokens::new([7; 32], false), Conn(1 << 63 | 5));
        let get = HttpRequest::new("GET", "/").with_header("host", "127.0.0.1:80");
        let token = tokens.token(session);
        let with = |token: &str| get.clone().with_header("authorization", format!("Bearer {token}"));
        assert_eq!(tokens.client_of(&with(&token)), Some(session));
        assert_eq!(Tokens::new([8; 32], false).client_of(&with(&token)), None);
        let other = token.replacen("8000000000000005", "8000000000000006", 1);
        for wrong in [&other, &token[..token.len() - 2], "", ".", "5."] {
            assert_eq!(tokens.client_of(&with(wrong)), None, "{wrong}");
        }
        let credential = Secret("a; b~c".into());
        let cookie_of = |tokens: &Tokens| {
            let response = tokens.cookie(&get).set(HttpResponse::empty(201), &token, Some(&credential));
            response.header("set-cookie").expect("a cookie").to_owned()
        };
        let cookie = cookie_of(&tokens);
        let (pair, rules) = cookie.split_once(';').expect("rules");
        assert!(rules.contains("HttpOnly") && rules.contains("SameSite=Strict") && !rules.contains("Secure"));
        assert!(cookie_of(&Tokens::new([7; 32], true)).ends_with("; Secure"));
        assert_eq!(credential_of(&get.clone().with_header("cookie", pair)), Some(credential));
        assert_ne!(tokens.first_session(), Tokens::new([8; 32], false).first_session());
        let others = format!("a=b; chat-81=x; {pair}");
        assert_eq!(tokens.client_of(&get.clone().with_header("cookie", others)), Some(session));
        let elsewhere = HttpRequest::new("GET", "/").with_header("host", "127.0.0.1:81");
        assert_eq!(tokens.client_of(&elsewhere.with_header("cookie", pair)), None);
    }
}
