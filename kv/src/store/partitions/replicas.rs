//! Counts the replicas of a primary from its connections to them.
//!
//! A replica that reconnects has two connections until the old one times out, and two replicas can have the same name or address. A
//! count that is too high is recorded for good, and one that is too low releases what a replica lacks. So a further connection of one
//! name counts only once it has acknowledged the write, and until then the write is not confirmed.

use std::time::Duration;

use seriatim_core::text::quote;

/// The longest time between two checks of the replicas, and of the caller's [`Wait`](super::Wait).
pub(in crate::store) const PAUSE_MAX: Duration = Duration::from_millis(100);

/// The replicas' connections to a primary, at one moment.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(in crate::store) struct Links {
    pub open: u32,
    /// The different names or addresses among them.
    pub names: u32,
}

/// The replicas that a primary has, and those that have confirmed a write.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(in crate::store) struct Counts {
    pub replicas: u32,
    pub confirmed: u32,
    /// The cause and the remedy, if the primary knows of a replica that has not confirmed.
    pub why: Option<String>,
}

impl Counts {
    pub fn new(replicas: u32, confirmed: u32) -> Counts {
        Counts { replicas, confirmed, why: None }
    }

    /// Whether all replicas have confirmed, and at least `expected`.
    pub fn has_all(&self, expected: u32) -> bool {
        self.confirmed >= self.replicas.max(expected)
    }

    /// These counts, changed if need be so that they show a replica that has not confirmed.
    pub fn lacking(self, why: Option<String>) -> Counts {
        let replicas = self.replicas.max(1);
        Counts { replicas, confirmed: self.confirmed.min(replicas - 1), why }
    }

    /// These counts with a cause, if they need one.
    pub fn explained_by(self, why: impl FnOnce() -> Option<String>) -> Counts {
        if self.has_all(0) { self } else { Counts { why: why(), ..self } }
    }
}

/// The cause for connected replicas of these names that lack a write, if there are any.
pub(in crate::store) fn lagging(names: &[&str]) -> Option<String> {
    let name = quote(names.first()?);
    Some(format!("replica {name} is connected, but has not received the write in time: let it catch up, or stop it"))
}

/// What the looks at a primary have shown since a write.
pub(in crate::store) struct Tally {
    /// The connections at the time of the write. One that came later may belong to a replica that has acknowledged already.
    open_before: u32,
    most: Links,
    acknowledged: u32,
}

impl Tally {
    pub fn new(open_before: u32) -> Tally {
        Tally { open_before, most: Links::default(), acknowledged: 0 }
    }

    /// Notes a look, at which this many connections had acknowledged the write.
    pub fn note(&mut self, now: Links, acknowledged: u32) {
        self.most = Links { open: now.open.max(self.most.open), names: now.names.max(self.most.names) };
        self.acknowledged = acknowledged;
    }

    /// The number of acknowledgements to wait for, unless they are there.
    pub fn awaited(&self, expected: u32) -> Option<u32> {
        Some(self.most.open.max(expected)).filter(|all| self.acknowledged < *all)
    }

    pub fn counts(&self) -> Counts {
        let certain = self.acknowledged.min(self.open_before.max(1));
        let replicas = self.most.names.max(certain);
        Counts::new(replicas, if certain < self.most.open { certain.min(replicas.saturating_sub(1)) } else { certain })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replica_counts_once_and_silent_one_blocks_confirmation() {
        for (open_before, open, names, acknowledged, expected, case) in [
            (0, 0, 0, 0, (0, 0), "no replica"),
            (2, 2, 2, 1, (2, 1), "one of two lags"),
            (2, 2, 1, 2, (2, 2), "two of one name"),
            (2, 2, 1, 1, (1, 0), "an old connection is still open"),
            (1, 2, 1, 2, (1, 0), "one has acknowledged on both its connections"),
            (2, 3, 2, 2, (2, 1), "the same while another lags"),
            (0, 1, 1, 1, (1, 1), "the only one has come back"),
        ] {
            let mut tally = Tally::new(open_before);
            tally.note(Links { open, names }, acknowledged);
            assert_eq!(tally.counts(), Counts::new(expected.0, expected.1), "{case}");
        }
    }
}
