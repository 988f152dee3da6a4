//! Postgres transactions, which the host executes on the agent's behalf ([`Work::Sql`](super::Work::Sql)).

mod database;

use std::fmt;
use std::time::Duration;

pub use self::database::Database;

/// Statements that take effect atomically. After a failure, it is unknown whether the transaction committed.
///
/// If the database hangs, the agent gets no result until the database resumes, so the agent needs its own
/// timeout. Transactions may run in a different order than they were submitted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SqlTransaction {
    /// The database to connect to.
    pub database: Database,
    /// The statements, which run in order at the isolation level "read committed".
    pub statements: Vec<SqlStatement>,
    /// Whether the transaction only reads. Such transactions use separate connections, so that they do not
    /// delay writes.
    pub read_only: bool,
    /// The timeout for acquiring a connection, and for each statement.
    pub time_max: Duration,
}

/// One statement. Its text is a static string, so user input can reach the database only as a parameter.
#[derive(Clone, PartialEq, Eq)]
pub struct SqlStatement {
    /// SQL, without `BEGIN` and `COMMIT`.
    pub text: &'static str,
    /// The values of `$1`, `$2` and so on.
    pub parameters: Vec<SqlValue>,
    /// If set, the transaction fails with this error when the statement returns no rows.
    pub error_if_empty: Option<&'static str>,
}

/// The value of a parameter or a result column. Statements must cast other SQL types to one of these types,
/// and must not return `NULL`.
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
    /// Creates a statement that may return any number of rows.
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
    /// Omits the parameters, which contain user data.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SqlStatement").field("text", &self.text).finish_non_exhaustive()
    }
}
