//! The URL of a Postgres database. No part of it is ever displayed, because in a mistyped URL any part may be
//! the password.

use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

/// A URL such as `postgres://user:password@host:5432/name?sslmode=verify-full`. If the URL has a parameter
/// that the driver does not support, transactions fail.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Database(Arc<str>);

impl Database {
    #[doc(hidden)]
    pub const FORM: &str = "expected a URL such as postgres://user:password@host:5432/database";

    /// Returns the URL for the driver. Never log it.
    #[doc(hidden)]
    pub fn url(&self) -> &str {
        &self.0
    }
}

impl FromStr for Database {
    type Err = &'static str;

    fn from_str(url: &str) -> Result<Self, Self::Err> {
        let rest = url
            .strip_prefix("postgres://")
            .or_else(|| url.strip_prefix("postgresql://"))
            .ok_or(Self::FORM)?;
        if rest.rsplit_once('@').is_some_and(|(credentials, _)| credentials.contains(['@', '/', '?'])) {
            return Err("write @ as %40, / as %2F and ? as %3F in a name or a password");
        }
        Ok(Self(url.into()))
    }
}

impl fmt::Debug for Database {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Database(...)")
    }
}
