//! Session tokens and the cookies that carry them.

use std::fmt;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use hmac::{Hmac, KeyInit as _, Mac as _};
use ovid_agent::{Conn, HttpRequest};
use sha2::Sha256;

/// Issues and verifies tokens. A token consists of the session number and an HMAC, so no token has to be
/// stored.
pub(super) struct Tokens {
    secret: [u8; 32],
    /// Whether cookies get the `Secure` attribute.
    tls: bool,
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

    pub(super) fn token(&self, session: Conn) -> String {
        let signature = self.signature(session).finalize().into_bytes();
        format!("{:x}.{}", session.0, URL_SAFE_NO_PAD.encode(signature))
    }

    /// The session that a request's bearer token or cookie identifies.
    pub(super) fn client_of(&self, request: &HttpRequest) -> Option<Conn> {
        let bearer = request.header("authorization").and_then(|value| value.split_once(' '));
        let token = match bearer {
            Some((scheme, token)) if scheme.eq_ignore_ascii_case("bearer") => token.trim(),
            _ => {
                let name = cookie_name(request);
                let cookies = request.header("cookie")?.split(';');
                cookies.filter_map(|cookie| cookie.trim().split_once('=')).find(|(key, _)| *key == name)?.1
            }
        };
        let (number, signature) = token.split_once('.')?;
        let session = Conn(u64::from_str_radix(number, 16).ok()?);
        // `verify_slice` compares in constant time.
        self.signature(session).verify_slice(&URL_SAFE_NO_PAD.decode(signature).ok()?).ok()?;
        Some(session)
    }

    /// The `Set-Cookie` value for a token. An empty token deletes the cookie.
    pub(super) fn cookie(&self, request: &HttpRequest, token: &str) -> String {
        let age = if token.is_empty() { 0 } else { COOKIE_SECONDS };
        let secure = if self.tls { "; Secure" } else { "" };
        let name = cookie_name(request);
        format!("{name}={token}; Path=/; Max-Age={age}; HttpOnly; SameSite=Strict{secure}")
    }

    fn signature(&self, session: Conn) -> Hmac<Sha256> {
        let mut mac = Hmac::<Sha256>::new_from_slice(&self.secret).expect("HMAC accepts keys of any length");
        mac.update(b"ovid page 1");
        mac.update(&session.0.to_be_bytes());
        mac
    }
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
        let cookie = tokens.cookie(&get, &token);
        let (pair, rules) = cookie.split_once(';').expect("rules");
        assert!(rules.contains("HttpOnly") && rules.contains("SameSite=Strict") && !rules.contains("Secure"));
        assert!(Tokens::new([7; 32], true).cookie(&get, &token).ends_with("; Secure"));
        let others = format!("a=b; chat-81=x; {pair}");
        assert_eq!(tokens.client_of(&get.clone().with_header("cookie", others)), Some(session));
        let elsewhere = HttpRequest::new("GET", "/").with_header("host", "127.0.0.1:81");
        assert_eq!(tokens.client_of(&elsewhere.with_header("cookie", pair)), None);
    }
}
