//! The limit on the writes of a consumer that rebuilds its tables.
//!
//! A rebuild empties the consumer's rebuilt tables, and hands the consumer all rows again. A message, a job, or a write to
//! any other table would then happen twice.

use seriatim_core::text::quote;
use seriatim_wire::tables::{Timing, Write};

use crate::error::Error;

/// The only tables to which a consumer's transaction may write.
pub(super) struct RebuiltTables(Vec<String>);

impl RebuiltTables {
    /// Returns `None` for a consumer that rebuilds no table, and so may write anything.
    pub fn of(names: &[&str]) -> Option<Box<RebuiltTables>> {
        let names = Vec::from_iter(names.iter().map(|name| (*name).to_owned()));
        (!names.is_empty()).then(|| Box::new(RebuiltTables(names)))
    }

    /// Fails if a rebuild would repeat this write.
    pub fn check(&self, write: Write<'_>, timing: Option<Timing>) -> Result<(), Error> {
        let problem = match write.table() {
            None if matches!(write, Write::Claim(..)) => return Ok(()),
            // No worker could write to a queue that is a rebuilt table.
            Some(_) if matches!(timing, Some(Timing::DueAfter(_))) => {
                "a rebuild would repeat this consumer's job: leave the job to a second consumer that rebuilds no table"
                    .to_owned()
            }
            Some(table) if self.0.iter().any(|rebuilt| rebuilt == table) => return Ok(()),
            Some(table) => format!(
                "a rebuild would repeat this consumer's write to table {}: leave the write to a second consumer that \
                 rebuilds no table, or name that table among the rebuilt tables, after removing this consumer with \
                 remove_holder and emptying its tables",
                quote(table)
            ),
            None => "a rebuild would repeat this consumer's message: leave the message to a second consumer that \
                     rebuilds no table"
                .to_owned(),
        };
        Err(Error::argument(problem))
    }
}
