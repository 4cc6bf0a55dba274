//! The outcomes that clients reported, which the final audit verifies.

use std::collections::{HashMap, HashSet};

use seriatim_core::{CommitNumber, WritePointer};

use super::accounts::TransferId;
use crate::clients::Message;

/// An acknowledged commit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Committed {
    pub tx: WritePointer,
    pub csn: CommitNumber,
}

/// Everything that clients reported. It grows by about a hundred bytes per transfer, for as long as the run lasts.
#[derive(Debug, Default)]
pub struct ExpectedState {
    /// Acknowledged transfers.
    pub acknowledged: HashMap<TransferId, Committed>,
    /// Write pointers that were received more than once.
    pub duplicate_write_pointers: u64,
    /// In-doubt commits that were settled.
    pub unknown_settled: u64,
    /// Transfers whose outcome could not be learned.
    pub unknown: u64,
    pointers: HashSet<u64>,
}

impl ExpectedState {
    /// Records a client's message. Returns the commit number if it is an acknowledgement.
    pub fn note(&mut self, client: u32, message: &Message) -> Option<CommitNumber> {
        match *message {
            Message::Began(tx) => self.duplicate_write_pointers += u64::from(!self.pointers.insert(tx)),
            Message::Acknowledged { sequence, tx, csn } => {
                let (tx, csn) = (WritePointer(tx), CommitNumber(csn));
                self.acknowledged.insert(TransferId { client, sequence }, Committed { tx, csn });
                return Some(csn);
            }
            Message::Settled => self.unknown_settled += 1,
            Message::Unknown => self.unknown += 1,
            Message::Applied { .. } => {}
            Message::Opened(_) | Message::Closed(_) | Message::Halted | Message::Failed(_) => {}
        }
        None
    }

    /// How many acknowledged transfers `ledger` does not hold as they were acknowledged.
    pub fn lost(&self, ledger: &HashMap<TransferId, WritePointer>) -> u64 {
        self.acknowledged.iter().filter(|(id, committed)| ledger.get(id) != Some(&committed.tx)).count() as u64
    }

    /// Commit numbers that two transfers were acknowledged under.
    pub fn duplicate_commit_numbers(&self) -> Vec<CommitNumber> {
        let mut numbers: Vec<CommitNumber> = self.acknowledged.values().map(|committed| committed.csn).collect();
        numbers.sort_unstable();
        numbers.windows(2).filter(|pair| pair[0] == pair[1]).map(|pair| pair[0]).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn duplicate_pointer_across_clients_is_detected() {
        let mut expected_state = ExpectedState::default();
        expected_state.note(1, &Message::Began(5));
        expected_state.note(2, &Message::Began(6));
        assert_eq!(expected_state.duplicate_write_pointers, 0);
        expected_state.note(2, &Message::Began(5));
        assert_eq!(expected_state.duplicate_write_pointers, 1);
    }

    #[test]
    fn transfer_is_lost_if_missing_or_of_another_writer() {
        let mut expected_state = ExpectedState::default();
        for (sequence, tx) in [(0, 10), (1, 11), (2, 12)] {
            let csn = CommitNumber(sequence + 1);
            let message = Message::Acknowledged { sequence, tx, csn: csn.0 };
            assert_eq!(expected_state.note(7, &message), Some(csn));
        }
        let id = |sequence| TransferId { client: 7, sequence };
        let mut ledger = HashMap::from([(id(0), WritePointer(10)), (id(1), WritePointer(99))]);
        assert_eq!(expected_state.lost(&ledger), 2);
        assert_eq!(expected_state.duplicate_commit_numbers(), []);
        let again = Message::Acknowledged { sequence: 3, tx: 13, csn: 2 };
        expected_state.note(7, &again);
        assert_eq!(expected_state.duplicate_commit_numbers(), [CommitNumber(2)]);
        ledger.insert(id(3), WritePointer(13));
        ledger.insert(id(1), WritePointer(11));
        ledger.insert(id(2), WritePointer(12));
        assert_eq!(expected_state.lost(&ledger), 0);
    }
}
