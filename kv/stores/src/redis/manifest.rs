//! The manifest of a logged store, and the layout that is recorded with it.
//!
//! The manifest is a field of a hash. Where a direct database is possible, that hash has the key `rows`, and its type
//! makes direct calls fail. In the first layout the field holds just the manifest. From the start of an upgrade on, and
//! in the second layout, a *notice* precedes the manifest. A notice has the form of the start of a manifest of format
//! 2, so programs that know only the first layout say that a newer release has written the store.

use std::sync::atomic::Ordering;

use redis::{Value, cmd};
use seriatim_wire::put_write;

use super::RedisStore;
use super::session::{Call, Checks, Session, is_fenced, probe};
use crate::StoreError;
use crate::connections::Request;
use crate::partitions::{LATER_FORMAT, Layout, READ, StoreIsUpgrading, UpgradeStage};

/// The name of the field with the manifest.
pub(super) const FIELD: &str = "manifest";

// The stages that a notice can name.
const FENCED: &str = "fenced";
const DONE: &str = "done";
/// A store of the second layout is being created in a cluster. No manifest follows this notice.
pub(super) const PLANNED: &str = "planned";

pub(super) fn notice(stage: &str) -> Vec<u8> {
    let mut bytes = LATER_FORMAT.to_vec();
    put_write(&mut bytes, b"stage", Some(stage.as_bytes()));
    bytes
}

/// The error of a call that meets a fenced store or partition.
pub(super) fn upgrading(action: &'static str) -> StoreError {
    StoreError::Refused { action, source: StoreIsUpgrading.into() }
}

/// The content of the manifest's field.
pub(super) struct Stored {
    pub stage: UpgradeStage,
    pub manifest: Vec<u8>,
}

impl Stored {
    pub fn new(layout: Layout, manifest: &[u8]) -> Stored {
        let stage = if layout == Layout::One { UpgradeStage::NotBegun } else { UpgradeStage::Done };
        Stored { stage, manifest: manifest.to_vec() }
    }

    pub fn encode(&self) -> Vec<u8> {
        let mut bytes = match self.stage {
            UpgradeStage::NotBegun => Vec::new(),
            UpgradeStage::Fenced => notice(FENCED),
            UpgradeStage::Done => notice(DONE),
        };
        bytes.extend_from_slice(&self.manifest);
        bytes
    }

    /// Returns `None` if the store has no manifest yet.
    pub fn decode(bytes: &[u8]) -> Option<Stored> {
        let behind = |stage: &str| bytes.strip_prefix(notice(stage).as_slice());
        let (stage, manifest) = match (behind(FENCED), behind(DONE)) {
            (Some(manifest), _) => (UpgradeStage::Fenced, manifest),
            (_, Some(manifest)) => (UpgradeStage::Done, manifest),
            _ if behind(PLANNED).is_some() => return None,
            _ => (UpgradeStage::NotBegun, bytes),
        };
        Some(Stored { stage, manifest: manifest.to_vec() })
    }
}

/// The layout in which a store at this stage is in service, if it is in service.
fn layout_at(stage: UpgradeStage) -> Option<Layout> {
    match stage {
        UpgradeStage::NotBegun => Some(Layout::One),
        UpgradeStage::Fenced => None,
        UpgradeStage::Done => Some(Layout::Two),
    }
}

impl RedisStore {
    /// Reads the manifest's field, and remembers the layout.
    ///
    /// It first tests with a command of a direct database whether the store is logged at all. The Redis user of a
    /// direct database may lack the right to run `HGET`, which reads the manifest.
    pub(super) fn read_manifest(&self) -> Result<Option<Stored>, StoreError> {
        let is_direct_or_empty = |session: &mut Session| {
            let replies = session.exchange(Request::Read, Checks::Role, &[probe()])?;
            if is_fenced(&replies[0]) {
                return Ok(false);
            }
            Session::answers::<Value>(Request::Read, replies)?;
            Ok(true)
        };
        if let Some(direct) = self.servers.direct()
            && direct.ask(READ, Request::Read, is_direct_or_empty)?
        {
            self.forget_layout();
            return Ok(None);
        }
        let get = cmd("HGET").arg(self.keys().manifest()).arg(FIELD).clone();
        let call = Call::command(self.keys().manifest_slot(), get);
        let bytes: Option<Vec<u8>> = self.servers.run(READ, Request::Read, &[call])?.remove(0);
        let stored = bytes.as_deref().and_then(Stored::decode);
        self.note_stage(stored.as_ref().map(|stored| stored.stage));
        Ok(stored)
    }

    /// Remembers the layout of a store at this stage. `None` stands for a store without a manifest.
    pub(super) fn note_stage(&self, stage: Option<UpgradeStage>) {
        self.layout.store(stage.and_then(layout_at).map_or(0, |layout| layout as u8), Ordering::Relaxed);
    }

    pub(super) fn forget_layout(&self) {
        self.note_stage(None);
    }

    pub(super) fn remembered_layout(&self) -> Option<Layout> {
        match self.layout.load(Ordering::Relaxed) {
            1 => Some(Layout::One),
            2 => Some(Layout::Two),
            _ => None,
        }
    }

    /// The layout that the store remembers, or else that which the manifest records.
    pub(super) fn known_layout(&self, action: &'static str) -> Result<Option<Layout>, StoreError> {
        match self.remembered_layout() {
            Some(layout) => Ok(Some(layout)),
            None => match self.read_manifest()? {
                Some(stored) => layout_at(stored.stage).map(Some).ok_or_else(|| upgrading(action)),
                None => Ok(None),
            },
        }
    }

    /// Makes a call in the store's layout. If the call meets a partition that is fenced or missing, the store may have
    /// been upgraded or replaced. The layout is then looked up again, and if it has changed, the call is repeated.
    /// `count_missing` tells how many partitions a result lacks.
    pub(super) fn in_layout<T>(
        &self,
        action: &'static str,
        count_missing: impl Fn(&T) -> usize,
        call: impl Fn(Layout) -> Result<T, StoreError>,
    ) -> Result<T, StoreError> {
        let assumed = self.known_layout(action)?.unwrap_or(Layout::Two);
        let result = call(assumed);
        let may_be_outdated = match &result {
            Ok(answer) => count_missing(answer) > 0,
            Err(error) => error.cause_as::<StoreIsUpgrading>().is_some(),
        };
        if !may_be_outdated {
            return result;
        }
        self.forget_layout();
        match (self.known_layout(action)?, &result) {
            (Some(layout), _) if layout != assumed => call(layout),
            // The store may have lost only its manifest, and still have partitions in the first layout.
            (None, Ok(in_second)) if assumed == Layout::Two => match call(Layout::One) {
                Ok(in_first) if count_missing(&in_first) < count_missing(in_second) => Ok(in_first),
                _ => result,
            },
            _ => result,
        }
    }
}

#[cfg(test)]
mod tests {
    use seriatim_wire::Writes;

    use super::*;

    #[test]
    fn notices_read_as_the_start_of_a_later_format() {
        assert_eq!(notice(DONE), b"\x06format\x022\x05stage\x05done");
        for bytes in [FENCED, DONE, PLANNED].map(notice) {
            let fields: Vec<_> = Writes::new(&bytes).unwrap().collect();
            assert_eq!((fields.len(), fields[0]), (2, (&b"format"[..], Some(&b"2"[..]))));
        }
    }
}
