//! Byte strings and paths as JSON strings, with one character for each byte.

use std::char::TryFromCharError;
use std::path::PathBuf;

use serde::Deserialize;

/// Bytes that the master has sent.
#[derive(Clone, Hash, Deserialize)]
#[serde(try_from = "String")]
pub(super) struct Latin1(pub(super) Vec<u8>);

impl TryFrom<String> for Latin1 {
    type Error = TryFromCharError;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        if text.is_ascii() {
            return Ok(Self(text.into()));
        }
        text.chars().map(u8::try_from).collect::<Result<_, _>>().map(Self)
    }
}

impl Latin1 {
    pub(super) fn path(&self) -> PathBuf {
        #[cfg(unix)]
        return <std::ffi::OsStr as std::os::unix::ffi::OsStrExt>::from_bytes(&self.0).into();
        #[cfg(not(unix))]
        return text_of(&self.0).into();
    }
}

pub(super) fn text_of(bytes: &[u8]) -> String {
    let ascii = str::from_utf8(bytes).ok().filter(|text| text.is_ascii());
    ascii.map_or_else(|| bytes.iter().copied().map(char::from).collect(), str::to_owned)
}
