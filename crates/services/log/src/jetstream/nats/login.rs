//! Client authentication with a NATS server.

use bytes::Bytes;
use data_encoding::{BASE32_NOPAD, BASE64URL_NOPAD};
use ovid_agent::Secret;
use ring::signature::{Ed25519KeyPair, KeyPair};
use serde_json::{Value, json};

/// The credentials for the NATS servers.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Login {
    /// No credentials, apart from this process's TLS certificate if it has one.
    None,
    Password {
        user: String,
        password: Secret,
    },
    Token(Secret),
    /// A 32-byte Ed25519 seed, plus the user's JWT if the servers run in operator mode.
    Key {
        seed: Secret,
        jwt: Option<Secret>,
    },
}

impl Login {
    /// Parses a `.creds` file or a bare user nkey seed. Returns `None` if the text contains no valid seed.
    pub fn of_creds(text: &str) -> Option<Self> {
        let secret = |bytes: &[u8]| Secret(Bytes::copy_from_slice(bytes));
        let word = |prefix: &str| text.split_whitespace().find(|word| word.starts_with(prefix));
        let seed = BASE32_NOPAD.decode(word("SU")?.as_bytes()).ok()?;
        // The layout is a 2-byte key type prefix, the 32-byte seed, and a 2-byte checksum.
        let is_valid = seed.len() == 36 && seed[34..] == crc16(&seed[..34]);
        is_valid.then(|| Self::Key {
            seed: secret(&seed[2..34]),
            jwt: word("eyJ").map(|jwt| secret(jwt.as_bytes())),
        })
    }

    /// Adds the credentials to the options of `CONNECT`. `nonce` is the server's challenge.
    pub(super) fn add_to(&self, options: &mut Value, nonce: &str) {
        let text = |Secret(bytes): &Secret| json!(String::from_utf8_lossy(bytes));
        match self {
            Self::None => {}
            Self::Password { user, password } => {
                options["user"] = json!(user);
                options["pass"] = text(password);
            }
            Self::Token(token) => options["auth_token"] = text(token),
            Self::Key { seed, jwt } => {
                // If the seed is invalid, no signature is sent and the server rejects the login.
                let Ok(key) = Ed25519KeyPair::from_seed_unchecked(&seed.0) else { return };
                options["sig"] = json!(BASE64URL_NOPAD.encode(key.sign(nonce.as_bytes()).as_ref()));
                if let Some(jwt) = jwt {
                    options["jwt"] = text(jwt);
                } else {
                    let mut public = [&[USER_PREFIX], key.public_key().as_ref()].concat();
                    public.extend(crc16(&public));
                    options["nkey"] = json!(BASE32_NOPAD.encode(&public));
                }
            }
        }
    }
}

/// Computes CRC-16/XMODEM in little-endian byte order.
fn crc16(bytes: &[u8]) -> [u8; 2] {
    let shift = |crc: u16, _| (crc << 1) ^ if crc & 0x8000 == 0 { 0 } else { 0x1021 };
    bytes.iter().fold(0, |crc, byte| (0..8).fold(crc ^ (u16::from(*byte) << 8), shift)).to_le_bytes()
}

/// The first byte of a user's public key. It encodes to `U` in base32.
const USER_PREFIX: u8 = 20 << 3;
