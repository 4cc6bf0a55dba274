//! Streams the result of a user's query, for imports.

use std::pin::Pin;

use futures_util::TryStreamExt;
use tokio_postgres::types::Type;
use tokio_postgres::{SimpleQueryMessage, SimpleQueryRow, SimpleQueryStream};

use super::address::Address;
use super::hosts;
use super::login::Login;
use super::table::search_path;
use crate::store::StoreError;
use crate::store::connections::Failure;

/// A slow reader must not be cut off, and the text of a value must not depend on the server's defaults. Old servers lack some settings.
const BEGIN: &str = "BEGIN ISOLATION LEVEL REPEATABLE READ READ ONLY;
    SELECT set_config(name, wanted, true) FROM pg_settings JOIN (VALUES ('statement_timeout', '0'), ('transaction_timeout', '0'),
        ('idle_in_transaction_session_timeout', '0'), ('bytea_output', 'hex'), ('DateStyle', 'ISO'), ('extra_float_digits', '3')
    ) AS own (name, wanted) USING (name)";

/// A column of a result.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct QueryColumn {
    /// Its name, which need not be unique.
    pub name: String,
    /// The name of its type in the catalog, such as `int4`.
    pub type_name: String,
}

/// The rows of a query. A `bytea` is its bytes, any other value its text, and NULL is `None`. It ends after an error.
pub struct QueryRows {
    columns: Vec<QueryColumn>,
    is_binary: Vec<bool>,
    stream: Option<Pin<Box<SimpleQueryStream>>>,
    login: Login,
}

fn failed(Failure { source, .. }: Failure) -> StoreError {
    StoreError::Refused { action: "run the query", source }
}

/// Runs one statement in a read-only transaction without a time limit, on the first server that accepts the login. The server sends
/// rows only as fast as they are taken.
///
/// # Errors
/// If no server can be reached, or the statement is invalid or has no result.
pub fn query_rows(address: &str, query: &str) -> Result<QueryRows, StoreError> {
    let refused = |Failure { source, .. }| StoreError::Refused { action: "connect", source };
    let address = Address::parse(address).map_err(refused)?;
    let mut last = None;
    let login = hosts::logins(&address).find_map(|login| login.map_err(|failure| last = Some(failure)).ok());
    let login = login.ok_or_else(|| refused(Failure::of_addresses(None, last)))?;
    let start = login.driver.run_unlimited(async {
        login.client.batch_execute(&format!("{BEGIN}{}", search_path("LOCAL", &address.schemas))).await?;
        // That also refuses several statements, one of which could end the transaction.
        let statement = login.client.prepare(query).await?;
        if statement.columns().is_empty() {
            return Err(Failure::unavailable("the statement returns no columns: use a SELECT"));
        }
        let columns = statement.columns().iter().map(|column| {
            let (name, type_name) = (column.name().into(), column.type_().name().into());
            (QueryColumn { name, type_name }, *column.type_() == Type::BYTEA)
        });
        let columns: (Vec<_>, Vec<_>) = columns.unzip();
        // Behind a pooler, it has to be closed within the transaction.
        drop(statement);
        Ok((columns, Box::pin(login.client.simple_query_raw(query).await?)))
    });
    let ((columns, is_binary), stream) = start.map_err(failed)?;
    Ok(QueryRows { columns, is_binary, stream: Some(stream), login })
}

impl QueryRows {
    /// The columns.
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
            // The rows are complete. An orderly end only keeps the server's log clean.
            if self.login.client.batch_execute("ROLLBACK").await.is_ok() {
                self.login.socket.set_linger(None).ok();
            }
            Ok(None)
        });
        self.stream = matches!(row, Ok(Some(_))).then_some(stream);
        row.map_err(failed).transpose()
    }
}
