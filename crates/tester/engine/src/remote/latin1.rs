//! Byte strings and paths as JSON strings, with one character for each byte.

use std::path::PathBuf;

use serde_json::Value;

pub(super) fn bytes_of(text: &Value) -> Option<Vec<u8>> {
    let text = text.as_str()?;
    if text.is_ascii() { Some(text.into()) } else { text.chars().map(|it| it.try_into().ok()).collect() }
}

pub(super) fn text_of(bytes: &[u8]) -> Value {
    let ascii = str::from_utf8(bytes).ok().filter(|text| text.is_ascii());
    ascii.map_or_else(|| bytes.iter().copied().map(char::from).collect::<String>().into(), Value::from)
}

pub(super) fn path_of(text: &Value) -> Option<PathBuf> {
    #[cfg(unix)]
    return bytes_of(text)
        .map(|bytes| <std::ffi::OsString as std::os::unix::ffi::OsStringExt>::from_vec(bytes).into());
    #[cfg(not(unix))]
    return text.as_str().map(Into::into);
}
