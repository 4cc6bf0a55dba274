//! Streams the result of a user's SQL query, so that its rows can be imported into a table.

use std::pin::Pin;

use futures_util::TryStreamExt;
use tokio_postgres::types::Type;
use tokio_postgres::{SimpleQueryMessage, SimpleQueryRow, SimpleQueryStream};

use super::address::Address;
use super::hosts;
use super::login::Login;
use super::table::search_path;
use crate::StoreError;
use crate::connections::Failure;

/// Starts the read-only transaction of an import. It turns the server's timeouts off, so that a slow reader is not cut
/// off. It also fixes the output formats, so that the text of a value does not depend on the server's defaults. The
/// join with `pg_settings` skips the settings that an old server lacks.
const BEGIN: &str = "BEGIN ISOLATION LEVEL REPEATABLE READ READ ONLY;
    SELECT set_config(name, wanted, true) FROM pg_settings \
        JOIN (VALUES ('statement_timeout', '0'), ('transaction_timeout', '0'),
        ('idle_in_transaction_session_timeout', '0'), ('bytea_output', 'hex'), ('DateStyle', 'ISO'), \
            ('extra_float_digits', '3')
    ) AS own (name, wanted) USING (name)";

/// A column in the result of [`query_rows`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct QueryColumn {
    /// The column's name. Several columns of a result may have the same name.
    pub name: String,
    /// The name of the column's type in PostgreSQL's catalog, such as `int4`.
    pub type_name: String,
}

/// An iterator over the rows of a query's result. A `bytea` value is returned as its bytes, any other value as its
/// text, and NULL as `None`. The iterator ends after the first error.
pub struct QueryRows {
    columns: Vec<QueryColumn>,
    /// For each column, whether its type is `bytea`, whose values arrive in hex and have to be decoded.
    is_binary: Vec<bool>,
    /// The server's replies. `None` after the last row or an error.
    stream: Option<Pin<Box<SimpleQueryStream>>>,
    login: Login,
}

fn failed(Failure { source, .. }: Failure) -> StoreError {
    StoreError::refused("run the query", source)
}

/// Runs one statement in a read-only transaction without a time limit, on the first server that accepts the login. The
/// server sends rows only as fast as the caller takes them from the iterator.
///
/// # Errors
/// If no server can be reached, or the statement is invalid or has no result.
pub fn query_rows(address: &str, query: &str) -> Result<QueryRows, StoreError> {
    let refused = |Failure { source, .. }| StoreError::refused("connect", source);
    let address = Address::parse(address).map_err(refused)?;
    let login = first_login(&address).map_err(refused)?;
    let start = login.driver.run_unlimited(async {
        login.client.batch_execute(&format!("{BEGIN}{}", search_path("LOCAL", &address.schemas))).await?;
        // Preparing the query yields its columns. It also refuses a text with several statements, one of which could
        // end the read-only transaction.
        let statement = login.client.prepare(query).await?;
        if statement.columns().is_empty() {
            return Err(Failure::unavailable("the statement returns no columns: use a SELECT"));
        }
        let mut columns = Vec::new();
        let mut is_binary = Vec::new();
        for column in statement.columns() {
            columns.push(QueryColumn { name: column.name().into(), type_name: column.type_().name().into() });
            is_binary.push(*column.type_() == Type::BYTEA);
        }
        // Close the prepared statement now. A connection pooler keeps this client on the same server connection only
        // until the transaction ends.
        drop(statement);
        let stream = Box::pin(login.client.simple_query_raw(query).await?);
        Ok((columns, is_binary, stream))
    });
    let (columns, is_binary, stream) = start.map_err(failed)?;
    Ok(QueryRows { columns, is_binary, stream: Some(stream), login })
}

/// Logs in to the first server of the address that accepts the login, even if that server is a standby.
fn first_login(address: &Address) -> Result<Login, Failure> {
    let mut last_failure = None;
    for login in hosts::logins(address) {
        match login {
            Ok(login) => return Ok(login),
            Err(failure) => last_failure = Some(failure),
        }
    }
    Err(Failure::of_addresses(None, last_failure))
}

impl QueryRows {
    /// The columns of the result, in the order of the values in each row.
    pub fn columns(&self) -> &[QueryColumn] {
        &self.columns
    }

    fn values(&self, row: &SimpleQueryRow) -> Result<Vec<Option<Vec<u8>>>, Failure> {
        let value = |(at, is_binary): (usize, &bool)| match row.try_get(at)? {
            Some(text) if *is_binary => from_hex(text)
                .map(Some)
                .ok_or_else(|| Failure::unavailable("a bytea is not in hex: leave bytea_output as it is")),
            text => Ok(text.map(Vec::from)),
        };
        self.is_binary.iter().enumerate().map(value).collect()
    }
}

fn from_hex(text: &str) -> Option<Vec<u8>> {
    let digit = |digit: &u8| char::from(*digit).to_digit(16);
    let pairs = text.strip_prefix("\\x")?.as_bytes().chunks(2);
    pairs.map(|pair| Some((digit(pair.first()?)? * 16 + digit(pair.get(1)?)?) as u8)).collect()
}

impl Iterator for QueryRows {
    type Item = Result<Vec<Option<Vec<u8>>>, StoreError>;

    fn next(&mut self) -> Option<Self::Item> {
        let mut stream = self.stream.take()?;
        let row = self.login.driver.run_unlimited(async {
            while let Some(message) = stream.try_next().await? {
                if let SimpleQueryMessage::Row(row) = message {
                    return self.values(&row).map(Some);
                }
            }
            // All rows have arrived, so a failure from here on does not matter. Ending the transaction, and letting the
            // socket close without a reset, only keeps errors out of the server's log.
            if self.login.client.batch_execute("ROLLBACK").await.is_ok() {
                self.login.socket.set_linger(None).ok();
            }
            Ok(None)
        });
        self.stream = matches!(row, Ok(Some(_))).then_some(stream);
        row.map_err(failed).transpose()
    }
}
