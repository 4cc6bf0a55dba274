//! The rows of a PostgreSQL query.

use std::borrow::Cow;
use std::error::Error;

use serde::de::IgnoredAny;
use seriatim_core::text::quote;
pub use seriatim_kv::store::postgres::is_address;
use seriatim_kv::store::postgres::{QueryColumn, query_rows};

use crate::tables::rows::columns::{ColumnArgs, Each, Problem, Record, Row};
use seriatim_values::bytes::hex;

struct Selected<'a> {
    columns: &'a [QueryColumn],
    values: Vec<Option<Vec<u8>>>,
    number: u64,
}

impl Record for Selected<'_> {
    fn field(&self, at: usize) -> Result<Cow<'_, [u8]>, String> {
        let value = self.values[at].as_deref().map(Cow::from);
        value.ok_or_else(|| "a key or a value cannot be NULL: use WHERE or coalesce() in the query".to_owned())
    }

    fn is_null(&self, at: usize) -> bool {
        self.values[at].is_none()
    }

    fn is_number(&self, at: usize) -> bool {
        matches!(self.columns[at].type_name.as_str(), "float4" | "float8" | "numeric")
    }

    fn may_be_text(&self, at: usize) -> bool {
        !matches!(self.columns[at].type_name.as_str(), "bytea" | "bool")
    }

    /// Numbers keep their digits, and JSON columns their text.
    fn object(&self) -> Result<Vec<u8>, Problem> {
        let mut object = Vec::new();
        for (at, (QueryColumn { name, type_name, .. }, value)) in self.columns.iter().zip(&self.values).enumerate() {
            if self.columns[..at].iter().any(|earlier| earlier.name == *name) {
                return Err(Problem(Some(at), "an earlier column has the same name: rename one with AS".to_owned()));
            }
            let string = |text: &str| serde_json::Value::from(text).to_string().into_bytes();
            let json = match (type_name.as_str(), value.as_deref()) {
                (_, None) => b"null".to_vec(),
                ("bytea", Some(bytes)) => string(&hex(bytes)),
                ("bool", Some(text)) => (text == b"t").to_string().into_bytes(),
                // NaN and the infinities are no JSON.
                ("int2" | "int4" | "int8" | "oid" | "float4" | "float8" | "numeric" | "json" | "jsonb", Some(text))
                    if serde_json::from_slice::<IgnoredAny>(text).is_ok() =>
                {
                    text.to_vec()
                }
                (_, Some(text)) => string(str::from_utf8(text).map_err(|_| {
                    Problem(Some(at), "the text is not UTF-8: select it as bytea, with convert_to()".to_owned())
                })?),
            };
            let name = string(&if type_name == "bytea" { format!("{name}_hex") } else { name.clone() });
            object.extend([if at == 0 { b"{" } else { b"," }, &name[..], b":", &json].concat());
        }
        object.push(b'}');
        Ok(object)
    }

    fn origin(&self) -> u64 {
        self.number
    }
}

pub fn read(address: &str, query: &str, wanted: &ColumnArgs, each: Each) -> Result<(), Box<dyn Error>> {
    let mut rows = query_rows(address, query).map_err(super::source_failed)?;
    let columns = rows.columns().to_vec();
    let names: Vec<_> = columns.iter().map(|column| column.name.clone()).collect();
    let locate = |row: String, Problem(at, why)| match at {
        Some(at) => format!("the query{row}, column {} ({}): {why}", at + 1, quote(&names[at])),
        None => format!("the query{row}: {why}"),
    };
    let places = wanted.find(&names).map_err(|problem| locate(String::new(), problem))?;
    let is_binary = places.value().is_some_and(|at| columns[at].type_name == "bytea");
    let each: Each = &mut |row| each(Row { is_binary: row.is_binary || is_binary, ..row });
    for (number, values) in (1..).zip(&mut rows) {
        let row = Selected { columns: &columns, values: values.map_err(super::source_failed)?, number };
        places.pass(&row, each).map_err(|problem| locate(format!(", row {number}"), problem))?;
    }
    Ok(())
}
