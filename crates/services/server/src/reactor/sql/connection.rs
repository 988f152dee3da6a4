//! One blocking connection to Postgres.

use anyhow::{anyhow, bail};
use ovid_agent::{Database, SqlTransaction, SqlValue};
use postgres::types::{ToSql, Type};
use postgres::{Client, Row};

use super::connect::connect;

/// A Postgres connection that is opened lazily and reopened after an error.
#[derive(Default)]
pub struct SqlConnection(Option<(Database, Client)>);

impl SqlConnection {
    /// Runs a transaction, and returns the rows of all its statements.
    pub fn run(&mut self, transaction: &SqlTransaction) -> anyhow::Result<Vec<Vec<SqlValue>>> {
        self.try_run(transaction).map_err(without_details)
    }

    /// On error, the connection is dropped, which rolls the transaction back.
    fn try_run(&mut self, transaction: &SqlTransaction) -> anyhow::Result<Vec<Vec<SqlValue>>> {
        let mut client = self.begin(transaction)?;
        let mut all = Vec::new();
        for statement in &transaction.statements {
            let parameters: Vec<_> = statement.parameters.iter().map(parameter).collect();
            let rows = client.query(statement.text, &parameters)?;
            if let (Some(error), true) = (statement.error_if_empty, rows.is_empty()) {
                bail!(error);
            }
            for row in &rows {
                all.push(values(row)?);
            }
        }
        client.batch_execute("COMMIT")?;
        self.0 = Some((transaction.database.clone(), client));
        Ok(all)
    }

    fn begin(&mut self, transaction: &SqlTransaction) -> anyhow::Result<Client> {
        // The timeouts ensure that an ovid server that freezes during a transaction does not keep its locks.
        let begin = format!(
            "BEGIN ISOLATION LEVEL READ COMMITTED {}; SET LOCAL statement_timeout = {}; \
             SET LOCAL idle_in_transaction_session_timeout = '5s'; SET LOCAL jit = off",
            if transaction.read_only { "READ ONLY" } else { "READ WRITE" },
            transaction.time_max.as_millis().max(1),
        );
        // The database may have closed the cached connection since its last use.
        if let Some((database, mut client)) = self.0.take()
            && database == transaction.database
            && client.batch_execute(&begin).is_ok()
        {
            return Ok(client);
        }
        let mut client = connect(&transaction.database)?;
        client.batch_execute(&begin)?;
        Ok(client)
    }
}

/// Keeps only the main message of a database error, because the error's details may quote rows with user
/// data.
pub(super) fn without_details(error: anyhow::Error) -> anyhow::Error {
    let refusal = error.downcast_ref().and_then(postgres::Error::as_db_error);
    refusal.map(|refusal| anyhow!("{}", refusal.message())).unwrap_or(error)
}

fn parameter(value: &SqlValue) -> &(dyn ToSql + Sync) {
    match value {
        SqlValue::Number(number) => number,
        SqlValue::Numbers(numbers) => numbers,
        SqlValue::Text(text) => text,
    }
}

fn values(row: &Row) -> Result<Vec<SqlValue>, postgres::Error> {
    let values = row.columns().iter().enumerate().map(|(index, column)| match *column.type_() {
        Type::INT8 => row.try_get(index).map(SqlValue::Number),
        Type::INT8_ARRAY => row.try_get(index).map(SqlValue::Numbers),
        _ => row.try_get(index).map(SqlValue::Text),
    });
    values.collect()
}
