//! Counts the replicas of a primary from its connections to them.
//!
//! Connections and replicas do not match one to one. A replica that reconnects has two connections until the old
//! connection times out, and two different replicas can have the same name or address. Both mistakes do harm. The
//! sequencer records a count that is too high permanently, and then waits for a replica that does not exist. A count
//! that is too low lets the sequencer drop entries that a replica lacks. So a second connection with the same name
//! counts as a replica only once it has acknowledged the write, and until then the write does not count as durable on
//! all replicas.

use std::time::Duration;

use seriatim_core::text::quote;

/// While a write waits for replicas, the replicas and the caller's time limit ([`Wait`](super::Wait)) are checked at
/// least this often.
pub(crate) const PAUSE_MAX: Duration = Duration::from_millis(100);

/// The replicas' connections to a primary, at one moment.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Links {
    /// The number of open connections from replicas.
    pub open: u32,
    /// The number of different names or addresses among the open connections. It is lower than `open` if a replica has
    /// reconnected, or if two replicas share a name.
    pub names: u32,
}

/// The number of replicas that a primary has, and the number of replicas that have confirmed a write, that is, reported
/// that they have it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Counts {
    pub replicas: u32,
    pub confirmed: u32,
    /// A message for the operator with the cause and the remedy, if the primary knows of a replica that has not
    /// acknowledged the write.
    pub why: Option<String>,
}

impl Counts {
    pub fn new(replicas: u32, confirmed: u32) -> Counts {
        Counts { replicas, confirmed, why: None }
    }

    /// Whether all of the primary's replicas have acknowledged the write, and they number at least `expected`.
    pub fn has_all(&self, expected: u32) -> bool {
        self.confirmed >= self.replicas.max(expected)
    }

    /// Adjusts the counts so that they show at least one replica that has not acknowledged the write, with `why` as the
    /// explanation. This is for a caller that knows of a missing replica, or cannot rule a missing replica out.
    pub fn lacking(self, why: Option<String>) -> Counts {
        let replicas = self.replicas.max(1);
        Counts { replicas, confirmed: self.confirmed.min(replicas - 1), why }
    }

    /// Adds the explanation that `why` returns, if some replica has not acknowledged the write.
    pub fn explained_by(self, why: impl FnOnce() -> Option<String>) -> Counts {
        if self.has_all(0) { self } else { Counts { why: why(), ..self } }
    }
}

/// Builds the message for the operator about replicas that are connected but lack a write. It names the first of
/// `names`, and is `None` if `names` is empty.
pub(crate) fn lagging(names: &[&str]) -> Option<String> {
    let name = quote(names.first()?);
    Some(format!("replica {name} is connected, but has not received the write in time: let it catch up, or stop it"))
}

/// Collects what a primary reports about its replicas while a caller polls it, waiting for the replicas to acknowledge
/// one write.
pub(crate) struct Tally {
    /// The number of replica connections at the time of the write. A connection that was opened later may belong to a
    /// replica that has acknowledged on its old connection already, and must not count twice.
    open_before: u32,
    /// The highest numbers of connections and of names that any poll has shown.
    most: Links,
    acknowledged: u32,
}

impl Tally {
    pub fn new(open_before: u32) -> Tally {
        Tally { open_before, most: Links::default(), acknowledged: 0 }
    }

    /// Records one poll of the primary: the replica connections that it has `now`, and how many of these have
    /// acknowledged the write.
    pub fn note(&mut self, now: Links, acknowledged: u32) {
        self.most = Links { open: now.open.max(self.most.open), names: now.names.max(self.most.names) };
        self.acknowledged = acknowledged;
    }

    /// Returns the total number of acknowledgements to wait for, or `None` if enough have arrived. The total is the
    /// highest number of connections seen, and at least `expected`.
    pub fn awaited(&self, expected: u32) -> Option<u32> {
        let needed = self.most.open.max(expected);
        (self.acknowledged < needed).then_some(needed)
    }

    /// Turns the polls into numbers of replicas. As long as any connection has not certainly acknowledged the write,
    /// the result's `confirmed` is lower than its `replicas`.
    pub fn counts(&self) -> Counts {
        let certain = self.acknowledged.min(self.open_before.max(1));
        let replicas = self.most.names.max(certain);
        let confirmed = if certain < self.most.open { certain.min(replicas.saturating_sub(1)) } else { certain };
        Counts::new(replicas, confirmed)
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
