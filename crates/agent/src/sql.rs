//! Transactions in a Postgres database, which the host carries out ([`Work::Sql`](super::Work::Sql)).

mod database;

use std::fmt;
use std::time::Duration;

pub use self::database::Database;

/// Statements that take effect together or not at all. After a failure it is unknown which of the two has happened.
///
/// A frozen database gives no result until it goes on, so an agent needs a deadline of its own. Transactions may
/// overtake each other.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SqlTransaction {
    /// Where the host connects to.
    pub database: Database,
    /// They run in this order, at the isolation level "read committed".
    pub statements: Vec<SqlStatement>,
    /// Transactions that only read have connections of their own, so that they do not delay those that write.
    pub read_only: bool,
    /// How long the transaction may wait for a connection, and how long each statement may run.
    pub time_max: Duration,
}

/// One statement. Its text is fixed, so that what users write can only be a parameter.
#[derive(Clone, PartialEq, Eq)]
pub struct SqlStatement {
    /// SQL, without `BEGIN` and `COMMIT`.
    pub text: &'static str,
    /// The values of `$1`, `$2` and so on.
    pub parameters: Vec<SqlValue>,
    /// With this, a result without rows makes the transaction fail for this reason.
    pub error_if_empty: Option<&'static str>,
}

/// A parameter, or a column of a result. Statements cast other types to these, and return no `NULL`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SqlValue {
    /// `bigint`
    Number(i64),
    /// `bigint[]`
    Numbers(Vec<i64>),
    /// `text`, which cannot hold the character NUL.
    Text(String),
}

impl SqlStatement {
    /// A statement that may return any number of rows.
    pub fn new(text: &'static str, parameters: impl Into<Vec<SqlValue>>) -> Self {
        Self { text, parameters: parameters.into(), error_if_empty: None }
    }

    /// Makes the transaction fail with `error` unless this statement returns a row.
    #[must_use]
    pub fn or_fail(self, error: &'static str) -> Self {
        Self { error_if_empty: Some(error), ..self }
    }
}

impl fmt::Debug for SqlStatement {
    /// Leaves out the parameters, which are data of users.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SqlStatement").field("text", &self.text).finish_non_exhaustive()
    }
}
