//! What a process asks of the writer of a backup.
//!
//! A request raises a count in the sequencer. Both processes reach the sequencer anyway, and the writer can look there
//! every second, which a bucket would charge for.

use seriatim_kv::Error;
use seriatim_kv::backup::Tap;

use crate::catalog::Catalog;

#[derive(Clone, Copy)]
pub enum Request {
    /// A round of the appender, at once.
    Round,
    /// A new copy.
    Copy,
}

impl Request {
    fn name(self, catalog: &Catalog) -> String {
        match self {
            // All backups of a database share this count, because a further round costs little.
            Request::Round => "round".to_owned(),
            // The holder's name ends with a random number.
            Request::Copy => format!("copy/{}", catalog.holder.rsplit('-').next().unwrap_or_default()),
        }
    }

    /// The number of the last request.
    pub fn last(self, tap: &Tap, catalog: &Catalog) -> Result<u64, Error> {
        tap.requests(&self.name(catalog))
    }

    /// Makes a request, and returns its number.
    pub fn ask(self, tap: &Tap, catalog: &Catalog) -> Result<u64, Error> {
        // The count of a restored sequencer starts again at 0.
        let number = self.last(tap, catalog)?.max(catalog.copies_asked) + 1;
        tap.raise_requests(&self.name(catalog), number)?;
        Ok(number)
    }
}
