//! Enters a transaction's [numbers](super::numbers) and its appended rows into its commit, once its conditions have held.

use seriatim_core::WritePointer;
use seriatim_core::text::quote;

use super::numbers::{Append, Numbering, Undecided};
use super::touched::Touched;
use crate::error::Error;
use crate::rows::internal::ORDER;
use crate::rows::row::Table;

impl Touched {
    /// Lets [`Touched::enter_numbers`] be repeated for a further round: keeps the writes and the messages at the first call, and
    /// brings them back at each later call. Preparing a commit changes both.
    pub fn start_over(&mut self) {
        let Touched { writes, messages, conditions, .. } = self;
        match &mut conditions.as_mut().expect("only conditions have numbers").undecided {
            Some(undecided) => {
                writes.clone_from(&undecided.writes);
                messages.clone_from(&undecided.messages);
            }
            none => *none = Some(Undecided { writes: writes.clone(), messages: messages.clone() }),
        }
    }

    /// Sets the numbers and writes the appended rows, after all conditions have held for the judge with this pointer.
    pub fn enter_numbers(&mut self, judge: WritePointer) -> Result<(), Error> {
        let conditions = self.conditions.as_ref().expect("only conditions have numbers");
        for Numbering { pending, total, append } in conditions.numberings() {
            let mut number = total.get().expect("a bound that holds has its total");
            if let Some(append) = append {
                let of_order = Append::number(number, judge).filter(|_| number > 0);
                number = of_order.ok_or_else(|| damaged_order(&append.table))?;
                self.writes.insert(&append.table.row(&append.key(number))?, Some(&append.stored));
            }
            pending.set(number);
        }
        Ok(())
    }
}

#[cold]
fn damaged_order(table: &Table) -> Error {
    let table = quote(table.name());
    Error::argument(format!("a program has changed the counter {table} in table {ORDER}: delete that counter"))
}
