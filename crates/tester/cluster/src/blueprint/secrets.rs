//! Masks inherited passwords and tokens in what programs print, which reports and saved failures quote.

use std::borrow::Cow;
use std::ffi::OsString;
use std::fmt;

use memchr::memmem;

pub(crate) struct Secrets(Vec<String>);

impl Secrets {
    /// Masking all values would garble the output, since many are paths or common words.
    pub(super) fn of(variables: &[(OsString, OsString)]) -> Self {
        let mut secrets = Vec::new();
        for (name, value) in variables {
            let name = name.to_string_lossy().to_uppercase().replace("AUTHOR_", "");
            let Some(value) = value.to_str() else { continue };
            if NAMES.iter().any(|it| name.contains(it)) && !value.starts_with('/') {
                secrets.extend(value.lines());
            }
            secrets.extend(password_in_url(value));
        }
        secrets.retain(|it| it.len() >= BYTES_MIN && !it.bytes().all(|byte| byte.is_ascii_lowercase()));
        Self(secrets.into_iter().map(Into::into).collect())
    }

    /// Replaces each of their bytes by an asterisk.
    pub(crate) fn mask<'a>(&self, bytes: &'a [u8]) -> Cow<'a, [u8]> {
        let mut masked = Cow::Borrowed(bytes);
        for secret in &self.0 {
            for start in memmem::find_iter(bytes, secret) {
                masked.to_mut()[start..start + secret.len()].fill(b'*');
            }
        }
        masked
    }
}

impl fmt::Debug for Secrets {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Secrets").finish_non_exhaustive()
    }
}

fn password_in_url(text: &str) -> Option<&str> {
    let authority = text.split_once("://")?.1.split('/').next()?;
    Some(authority.rsplit_once('@')?.0.split_once(':')?.1)
}

const NAMES: [&str; 6] = ["TOKEN", "SECRET", "PASS", "CREDENTIAL", "KEY", "AUTH"];
const BYTES_MIN: usize = 8;
