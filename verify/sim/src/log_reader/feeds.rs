//! An independent decoder of the records of feeds. It follows the tables in `core/src/feed_record.rs` and
//! `core/src/history_record.rs`.

use seriatim_core::feed::{FeedId, FeedPosition, HolderLimits, Timeline};
use seriatim_core::{CommitNumber, WritePointer};

/// The writes of one commit.
pub(crate) struct LoggedWrites<'a> {
    pub tx: WritePointer,
    pub staged: u64,
    pub label: &'a str,
    pub bytes: &'a [u8],
}

/// A record about a feed. The simulation never removes a feed, so that record is invalid here.
pub(crate) enum FeedRecord<'a> {
    Entries(Vec<LoggedWrites<'a>>),
    Piece { tx: WritePointer, index: u64, bytes: &'a [u8] },
    Create(Vec<&'a str>),
    Hold { holder: &'a str, from: Option<FeedPosition>, limits: HolderLimits },
    Release { holder: &'a str, to: FeedPosition, replicas: u64, confirmed: u64, map: u64 },
    RemoveHolder(&'a str),
    SetReplicas(&'a str, u64),
    Remap { replaces: u64, id: u64, bytes: &'a [u8], gains: Option<(&'a str, FeedPosition)>, stores: Vec<&'a str> },
    HistoryMode(u64),
    DropConsumer { holder: &'a str, released: u64 },
    GiveUpReplicas { holder: &'a str, replicated: u64, replicas: u64 },
}

/// `None` if the record is invalid, or of another kind.
pub(super) fn decode(kind: u8, payload: &[u8]) -> Option<(FeedId, FeedRecord<'_>)> {
    let rest = &mut Fields(payload);
    let feed = FeedId(rest.word()?);
    let record = match kind {
        20 => {
            let mut tx = WritePointer(0);
            FeedRecord::Entries(rest.all(|rest| {
                let zigzag = rest.number()?;
                tx.0 = tx.0.wrapping_add((zigzag >> 1) ^ (zigzag & 1).wrapping_neg());
                Some(LoggedWrites { tx, staged: rest.number()?, label: rest.text()?, bytes: rest.bytes()? })
            })?)
        }
        21 => FeedRecord::Piece { tx: WritePointer(rest.number()?), index: rest.number()?, bytes: rest.bytes()? },
        22 => FeedRecord::Create(rest.all(Fields::text)?),
        24 => FeedRecord::Hold {
            holder: rest.text()?,
            from: if rest.number()? == 1 { Some(rest.position()?) } else { None },
            limits: HolderLimits { age_ms: rest.number()?, bytes: rest.number()? },
        },
        25 => {
            let (holder, to) = (rest.text()?, rest.position()?);
            FeedRecord::Release { holder, to, replicas: rest.number()?, confirmed: rest.number()?, map: rest.number()? }
        }
        26 => FeedRecord::RemoveHolder(rest.text()?),
        27 => FeedRecord::SetReplicas(rest.text()?, rest.number()?),
        28 => FeedRecord::Remap {
            replaces: rest.number()?,
            id: rest.number()?,
            bytes: rest.bytes()?,
            gains: if rest.number()? == 1 { Some((rest.text()?, rest.position()?)) } else { None },
            stores: rest.all(Fields::text)?,
        },
        29 => FeedRecord::HistoryMode(rest.number()?),
        30 => FeedRecord::DropConsumer { holder: rest.text()?, released: rest.number()? },
        31 => FeedRecord::GiveUpReplicas { holder: rest.text()?, replicated: rest.number()?, replicas: rest.number()? },
        _ => return None,
    };
    rest.0.is_empty().then_some((feed, record))
}

/// The bytes that have not been read.
pub(super) struct Fields<'a>(pub &'a [u8]);

impl<'a> Fields<'a> {
    fn word(&mut self) -> Option<u64> {
        Some(u64::from_le_bytes(self.0.split_off(..8)?.try_into().ok()?))
    }

    fn number(&mut self) -> Option<u64> {
        let last = self.0.iter().take(10).position(|byte| byte & 0x80 == 0)?;
        Some(self.0.split_off(..=last)?.iter().rev().fold(0, |number, byte| number << 7 | u64::from(byte & 0x7f)))
    }

    /// Bytes that follow their length.
    pub fn bytes(&mut self) -> Option<&'a [u8]> {
        let length = self.number()? as usize;
        self.0.split_off(..length)
    }

    fn text(&mut self) -> Option<&'a str> {
        str::from_utf8(self.bytes()?).ok()
    }

    fn position(&mut self) -> Option<FeedPosition> {
        Some(FeedPosition { timeline: Timeline(self.word()?), csn: CommitNumber(self.number()?) })
    }

    fn all<T>(&mut self, mut take: impl FnMut(&mut Self) -> Option<T>) -> Option<Vec<T>> {
        std::iter::from_fn(|| (!self.0.is_empty()).then(|| take(self))).collect()
    }
}
