//! Which layout a call uses at each stage of an upgrade, for the stores that run in this process: fjall and memory.

use super::{
    ADD, APPLY, Answer, CREATE, Confirmation, Header, Layout, Partition, Partitions, REPLACE, Read, Step,
    StoreIsUpgrading, UpgradeStage, Wait,
};
use crate::BoxError;
use crate::StoreError;

/// The name of the calls of [`Upgradable`](super::Upgradable) in the message of a `StoreError`.
pub(crate) const UPGRADING: &str = "upgrade its layout";

/// The way by which a call has reached a store.
#[derive(Clone, Copy)]
pub(crate) enum Access {
    /// Through the store's own [`Partitions`].
    InService,
    /// Through one [side](super::Upgradable::side) of the store.
    Side(Layout),
}

impl Access {
    /// The layout in which the call finds its partitions, or the reason why the store refuses the call. `stage` is
    /// `None` if the store is not logged. Such a store has no partition in either layout.
    pub fn layout(self, stage: Option<UpgradeStage>, action: &'static str) -> Result<Layout, StoreError> {
        match (self, stage) {
            (Access::InService, None | Some(UpgradeStage::NotBegun)) => Ok(Layout::One),
            (Access::InService, Some(UpgradeStage::Done)) => Ok(Layout::Two),
            (Access::InService, Some(UpgradeStage::Fenced)) => Err(refusal(action, StoreIsUpgrading)),
            (Access::Side(layout), _) => require_begun(stage, action).map(|()| layout),
        }
    }
}

impl UpgradeStage {
    /// The stage of a store that was created with this layout.
    pub(crate) fn of_new_store(layout: Layout) -> UpgradeStage {
        match layout {
            Layout::One => UpgradeStage::NotBegun,
            Layout::Two => UpgradeStage::Done,
        }
    }
}

/// Refuses a call of the upgrade in a store that is not logged.
pub(crate) fn require_logged(stage: Option<UpgradeStage>) -> Result<UpgradeStage, StoreError> {
    stage.ok_or_else(|| refusal(UPGRADING, "it does not belong to a logged database"))
}

/// Refuses a call that must follow the fence. The call is still allowed once the upgrade is done, because a second
/// command may lag behind the first.
pub(crate) fn require_begun(stage: Option<UpgradeStage>, action: &'static str) -> Result<(), StoreError> {
    match stage {
        Some(UpgradeStage::Fenced | UpgradeStage::Done) => Ok(()),
        Some(UpgradeStage::NotBegun) | None => Err(refusal(action, "it has not been fenced for an upgrade")),
    }
}

fn refusal(action: &'static str, why: impl Into<BoxError>) -> StoreError {
    StoreError::Refused { action, source: why.into() }
}

/// The calls of [`Partitions`] that work on a side of a store too.
pub(crate) trait Sided: Partitions {
    fn add_by(&self, access: Access, partition: Partition, header: Header) -> Result<Option<Header>, StoreError>;

    fn read_by(&self, access: Access, reads: &[Read]) -> Result<Vec<Answer>, StoreError>;

    fn apply_by(&self, access: Access, steps: &[Step<'_>]) -> Result<Vec<Option<Header>>, StoreError>;

    fn replace_header_by(
        &self,
        access: Access,
        partition: Partition,
        old: Header,
        new: Header,
    ) -> Result<Option<Header>, StoreError>;

    fn confirm_by(&self, access: Access, partitions: &[Partition]) -> Result<Confirmation, StoreError>;
}

/// The partitions of a fenced store in one layout.
pub(crate) struct Side<'a> {
    pub store: &'a dyn Sided,
    pub layout: Layout,
}

impl Side<'_> {
    fn for_change(&self, action: &'static str) -> Result<Access, StoreError> {
        match self.layout {
            Layout::One => Err(refusal(action, StoreIsUpgrading)),
            Layout::Two => Ok(Access::Side(Layout::Two)),
        }
    }
}

impl Partitions for Side<'_> {
    fn manifest(&self) -> Result<Option<Vec<u8>>, StoreError> {
        self.store.manifest()
    }

    fn check_creation(&self) -> Result<String, StoreError> {
        self.store.check_creation()
    }

    fn create(&self, _: Layout, _: &[u8], _: &[Partition], _: Header) -> Result<Vec<u8>, StoreError> {
        Err(refusal(CREATE, StoreIsUpgrading))
    }

    fn layout(&self) -> Result<Option<Layout>, StoreError> {
        Ok(Some(self.layout))
    }

    fn add(&self, partition: Partition, header: Header) -> Result<Option<Header>, StoreError> {
        self.store.add_by(self.for_change(ADD)?, partition, header)
    }

    fn read(&self, reads: &[Read]) -> Result<Vec<Answer>, StoreError> {
        self.store.read_by(Access::Side(self.layout), reads)
    }

    fn apply(&self, steps: &[Step<'_>]) -> Result<Vec<Option<Header>>, StoreError> {
        self.store.apply_by(self.for_change(APPLY)?, steps)
    }

    fn replace_header(&self, partition: Partition, old: Header, new: Header) -> Result<Option<Header>, StoreError> {
        self.store.replace_header_by(self.for_change(REPLACE)?, partition, old, new)
    }

    fn confirm(&self, partitions: &[Partition], _: u32, _: Wait<'_>) -> Result<Confirmation, StoreError> {
        self.store.confirm_by(Access::Side(self.layout), partitions)
    }
}
