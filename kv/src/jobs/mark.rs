//! The *mark*, which alone says that a table is a queue. `hosted/jobs/declare.rs` has how a table gets it.

use seriatim_core::text::quote;
use seriatim_wire::tables::jobs::failed_table;

use super::Place;
use crate::error::Error;
use crate::rows::internal::mark_key;

/// The queue whose jobs a table holds, and which of them. A program may give a queue a name like `payment.failed`, so the
/// table's own mark comes first. `exists` looks a key up in the table of records.
pub(crate) fn queue_of_table(
    table: &str,
    exists: impl Fn(&[u8]) -> Result<bool, Error>,
) -> Result<Option<(&str, Place)>, Error> {
    if exists(&mark_key(table))? {
        return Ok(Some((table, Place::Queue)));
    }
    let Some(queue) = table.strip_suffix(&failed_table("")) else { return Ok(None) };
    Ok(exists(&mark_key(queue))?.then_some((queue, Place::Failed)))
}

/// The error for a row that is no job, and was to be written to a queue.
#[cold]
pub(crate) fn takes_only_jobs(queue: &str) -> Error {
    Error::argument(format!(
        "table {} is a queue, which holds only jobs: add a job with enqueue, write other rows to another table, or drop \
         the queue",
        quote(queue)
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::jobs::JobId;
    use crate::jobs::record::Side;
    use crate::rows::internal::{RECORDS, queue_of_mark};
    use crate::rows::row::Table;

    #[test]
    fn only_the_row_of_a_mark_names_a_queue() {
        for queue in ["", "mails", "a\0b"] {
            let id = JobId { serial: JobId::SERIAL_MIN, index: 0 };
            assert_eq!(queue_of_mark(&RECORDS.row(&mark_key(queue)).unwrap()).as_deref(), Some(queue));
            assert_eq!(queue_of_mark(&RECORDS.row(&Side::Record.key(queue, id)).unwrap()), None);
            assert_eq!(queue_of_mark(&Table::new("other").row(&mark_key(queue)).unwrap()), None);
        }
    }
}
