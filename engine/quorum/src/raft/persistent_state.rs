//! A member's persistent Raft state: term, vote and entries.
//!
//! A member's log contains two kinds of record:
//!
//! | kind | what | fields |
//! |---|---|---|
//! | 32 | term and vote | member, term, vote, commit: u64 each |
//! | 33 | an entry | index, term: u64; type: u8; context: u32 length and bytes; data: the rest |
//!
//! An entry replaces any entry with the same or a higher index. Each write of entries ends with a vote record, so one
//! always follows the range that an image covers. An image starts with a *section*, which holds its position in the
//! replicated log and the membership. The caller's state follows.

use bytes::Bytes;
use raft::eraftpb::{Entry, EntryType, HardState};
use seriatim_wal::{Digest, Group, Lsn, SequencerId};

use super::codec::{Decoder, Encoder};
use super::entries::Entries;
use super::members::{Change, MemberId, Members};
use crate::two_phase::Tail;

/// Kind of the record that holds term and vote.
pub const KIND_VOTE: u8 = 32;
/// Kind of the record that holds an entry.
pub const KIND_ENTRY: u8 = 33;

/// First byte of an image's section. No state begins with it.
const SECTION: u8 = 0xc1;

/// Size of an entry record without context and data.
pub(super) const ENTRY_OVERHEAD: usize = 8 + 8 + 1 + 4;

/// Raft's hard state, with the member's ID.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub(super) struct Ballot {
    pub member: MemberId,
    pub term: u64,
    pub vote: u64,
    pub commit: u64,
}

impl Ballot {
    pub fn encode(&self) -> Vec<u8> {
        let mut out = Encoder::default();
        [self.member, self.term, self.vote, self.commit].into_iter().for_each(|number| out.u64(number));
        out.0
    }

    fn decode(bytes: &[u8]) -> Option<Ballot> {
        let mut from = Decoder(bytes);
        let ballot = Ballot { member: from.u64()?, term: from.u64()?, vote: from.u64()?, commit: from.u64()? };
        from.all(ballot)
    }
}

pub(super) fn put_entry(entry: &Entry) -> Vec<u8> {
    let mut out = Encoder(Vec::with_capacity(entry_bytes_max(entry)));
    append_entry(&mut out, entry);
    out.0
}

pub(super) fn entry_bytes_max(entry: &Entry) -> usize {
    ENTRY_OVERHEAD + entry.context.len() + entry.data.len()
}

pub(super) fn append_entry(out: &mut Encoder, entry: &Entry) {
    out.u64(entry.index);
    out.u64(entry.term);
    out.u8(entry.entry_type as u8);
    out.bytes(&entry.context);
    out.0.extend_from_slice(&entry.data);
}

pub(super) fn take_entry(bytes: &[u8]) -> Option<Entry> {
    let mut from = Decoder(bytes);
    let (index, term) = (from.u64()?, from.u64()?);
    let entry_type = match from.u8()? {
        0 => EntryType::EntryNormal,
        1 => EntryType::EntryConfChange,
        _ => return None,
    };
    let context = Bytes::copy_from_slice(from.bytes()?);
    Some(Entry { index, term, entry_type, context, data: Bytes::copy_from_slice(from.0), ..Entry::default() })
}

/// Header of a member's image: position in the replicated log, and membership.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub(super) struct Section {
    /// Index and term of the last entry in the image.
    pub applied: (u64, u64),
    pub tail: Tail,
    pub members: Members,
}

impl Section {
    /// An image: the section, then the state.
    pub fn image(&self, state: &[u8]) -> Vec<u8> {
        let mut fields = Encoder::default();
        [self.applied.0, self.applied.1, self.tail.next.0, self.tail.commit_time_ms]
            .into_iter()
            .for_each(|number| fields.u64(number));
        fields.u128(self.tail.digest.0);
        self.members.put(&mut fields);
        let mut out = Encoder(Vec::with_capacity(1 + 4 + fields.0.len() + state.len()));
        out.u8(SECTION);
        out.bytes(&fields.0);
        out.0.extend_from_slice(state);
        out.0
    }
}

/// Divides an image into its section, if it has one, and the state.
///
/// # Errors
/// [`Malformed`].
fn split_image(image: &[u8]) -> Result<(Option<Section>, &[u8]), Malformed> {
    if image.first() != Some(&SECTION) {
        return Ok((None, image));
    }
    let mut from = Decoder(&image[1..]);
    let fields = from.bytes().ok_or(Malformed)?;
    Ok((Some(take_section(fields).ok_or(Malformed)?), from.0))
}

fn take_section(fields: &[u8]) -> Option<Section> {
    let mut from = Decoder(fields);
    let applied = (from.u64()?, from.u64()?);
    let (next, commit_time_ms) = (Lsn(from.u64()?), from.u64()?);
    let tail = Tail { next, commit_time_ms, digest: Digest(from.u128()?) };
    let section = Section { applied, tail, members: Members::take(&mut from)? };
    from.all(section)
}

/// The state in an image of a member or a standalone server.
///
/// # Errors
/// [`Malformed`].
pub fn state_of(image: &[u8]) -> Result<&[u8], Malformed> {
    split_image(image).map(|(_, state)| state)
}

/// A member's record or image cannot be decoded. Its checksum is valid, so a newer version wrote it.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("the Raft state in the log cannot be decoded: start the version that wrote it")]
pub struct Malformed;

/// The Raft state recovered from a data directory, built up group by group.
#[derive(Default)]
pub struct Memory {
    pub(super) section: Option<Section>,
    pub(super) ballot: Ballot,
    pub(super) entries: Entries,
    /// Entries were found that do not follow the image.
    pub(super) has_gap: bool,
}

impl Memory {
    /// Starts recovery from an image. Also returns the caller's state in that image.
    ///
    /// # Errors
    /// [`Malformed`].
    pub fn of_image(image: &[u8]) -> Result<(Memory, &[u8]), Malformed> {
        let (section, state) = split_image(image)?;
        let mut memory = Memory::default();
        memory.entries.base = section.as_ref().map_or((0, 0), |section| section.applied);
        memory.section = section;
        Ok((memory, state))
    }

    /// Reads the Raft records of a group. Returns false for a standalone server's group, which the caller must replay.
    ///
    /// # Errors
    /// [`Malformed`].
    pub fn take(&mut self, group: &Group<'_>) -> Result<bool, Malformed> {
        // A closing group has no records, and a member ignores it.
        let mut any = self.section.is_some();
        for record in group.records() {
            match record.kind {
                KIND_VOTE => self.ballot = Ballot::decode(record.payload).ok_or(Malformed)?,
                KIND_ENTRY => {
                    let entry = take_entry(record.payload).ok_or(Malformed)?;
                    // The log may still contain entries that the image covers.
                    let is_old = entry.index <= self.entries.base.0;
                    self.has_gap |= !is_old && !self.entries.put(entry, record.lsn);
                }
                _ => return Ok(false),
            }
            any = true;
        }
        Ok(any)
    }

    /// The member that the directory belongs to, if it was made one.
    ///
    /// # Errors
    /// If the image that the entries follow is missing: the member has lost data that it acknowledged.
    pub fn member(&self) -> Result<Option<MemberId>, Forgetful> {
        // A commit index beyond the last entry means lost data, for example a received image that is damaged.
        let has_lost = self.ballot.commit > self.entries.last();
        match &self.section {
            Some(_) if self.ballot.member != 0 && !self.has_gap && !has_lost => Ok(Some(self.ballot.member)),
            // Includes a directory whose initialisation as a member was interrupted.
            None if !self.has_gap && self.entries.last() == 0 => Ok(None),
            _ => Err(Forgetful),
        }
    }

    /// Passes the groups after the image to `each`, up to `reach`, and returns the resulting position.
    ///
    /// # Errors
    /// If the directory does not belong to a member, or an entry cannot be decoded.
    pub fn replay<E: From<Forgetful> + From<Malformed>>(
        &self,
        store: SequencerId,
        reach: Reach,
        mut each: impl FnMut(&Group<'_>) -> Result<(), E>,
    ) -> Result<Standpoint, E> {
        let section = self.section.clone().ok_or(Forgetful)?;
        let Section { mut applied, mut tail, mut members } = section;
        let last = match reach {
            Reach::Committed => self.ballot.commit.min(self.entries.last()),
            Reach::Everything => self.entries.last(),
        };
        for index in applied.0 + 1..=last {
            let entry = self.entries.get(index).ok_or(Forgetful)?;
            applied = (index, entry.term);
            if entry.entry_type == EntryType::EntryConfChange {
                members.apply(&Change::decode(&entry.context).ok_or(Malformed)?);
            } else if !entry.data.is_empty() {
                let group = Group::of_loose(&entry.data, store).map_err(|_| Malformed)?;
                tail = Tail::after(group.header());
                each(&group)?;
            }
        }
        Ok(Standpoint { ballot: self.ballot, members, applied, tail })
    }

    pub(super) fn hard_state(&self, applied: u64) -> HardState {
        let Ballot { term, vote, commit, .. } = self.ballot;
        HardState {
            term,
            vote,
            commit: commit.clamp(applied, self.entries.last().max(applied)),
            ..HardState::default()
        }
    }
}

/// How far [`Memory::replay`] goes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Reach {
    /// Up to the persisted commit index.
    Committed,
    /// Up to the last entry, committed or not.
    Everything,
}

/// A member's position in the replicated log.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Standpoint {
    pub(super) ballot: Ballot,
    pub(super) members: Members,
    pub(super) applied: (u64, u64),
    pub(super) tail: Tail,
}

impl Standpoint {
    /// The member.
    pub fn member(&self) -> MemberId {
        self.ballot.member
    }

    /// All members.
    pub fn members(&self) -> &Members {
        &self.members
    }

    /// The last record of the replicated log at this position.
    pub fn last(&self) -> Lsn {
        Lsn(self.tail.next.0 - 1)
    }

    /// The same position as the only member, in a new term.
    pub(super) fn alone(&self) -> Option<Standpoint> {
        let myself = self.members.get(self.ballot.member)?;
        let term = self.ballot.term + 1;
        // The commit index stays unchanged until the new image is saved.
        let ballot = Ballot { term, vote: 0, ..self.ballot };
        Some(Standpoint { ballot, members: Members::founder(myself.clone()), ..self.clone() })
    }
}

/// A decoded record of a member's log, for inspection tools.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum MemberRecord<'a> {
    /// Term, vote and commit index.
    Vote {
        /// The member that voted.
        member: MemberId,
        /// The term.
        term: u64,
        /// The candidate voted for; 0 for none.
        vote: MemberId,
        /// The commit index.
        commit: u64,
    },
    /// An entry of the replicated log.
    Entry {
        /// Its index.
        index: u64,
        /// Its term.
        term: u64,
        /// Its membership change, if any.
        change: Option<Change>,
        /// Its encoded group; empty if it has none.
        group: &'a [u8],
    },
}

impl<'a> MemberRecord<'a> {
    /// Returns `None` if the record is not a valid Raft record.
    pub fn read(kind: u8, payload: &'a [u8]) -> Option<MemberRecord<'a>> {
        match kind {
            KIND_VOTE => {
                let Ballot { member, term, vote, commit } = Ballot::decode(payload)?;
                Some(MemberRecord::Vote { member, term, vote, commit })
            }
            KIND_ENTRY => {
                let entry = take_entry(payload)?;
                let group = &payload[payload.len() - entry.data.len()..];
                let change = Change::decode(&entry.context);
                let group = if change.is_some() { &[] } else { group };
                Some(MemberRecord::Entry { index: entry.index, term: entry.term, change, group })
            }
            _ => None,
        }
    }
}

/// A member's directory has lost data that other members rely on.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error(
    "the directory has lost its image of the cluster's state and must not vote: move it aside, join again with an \
     empty one, and remove the old member"
)]
pub struct Forgetful;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::members::Member;

    #[test]
    fn entries_and_images_read_back() {
        let entry =
            Entry { index: 7, term: 3, data: vec![1, 2, 3].into(), context: vec![9].into(), ..Entry::default() };
        assert_eq!(take_entry(&put_entry(&entry)), Some(entry));
        let member = Member { id: 4, peers: "a:1".into(), clients: "b:2".into(), rack: "r".into(), votes: true };
        let tail = Tail { next: Lsn(8), digest: Digest(5), commit_time_ms: 6 };
        let section = Section { applied: (7, 3), tail, members: Members::founder(member) };
        let image = section.image(b"\x02state");
        assert_eq!(split_image(&image), Ok((Some(section), &b"\x02state"[..])));
        assert_eq!(state_of(b"\x02state"), Ok(&b"\x02state"[..]));
        for cut in 1..20 {
            assert_eq!(split_image(&image[..cut]), Err(Malformed), "cut at {cut}");
        }
    }
}
