//! Former names of public items, for programs that use them.
//!
//! Re-exports cannot warn. They are used where a type alias would not work: for a trait, a tuple constructor or `use
//! Enum::*`.

pub use crate::BatchBug as BatchPlant;
#[cfg(feature = "cluster")]
pub use crate::ClusterStart as Birth;
pub use crate::NoBugs as Honest;
pub use crate::StoreReportError as StoreError;
pub use crate::testing::BugHooks as Plant;
pub use crate::testing::InjectedBug as Planted;

/// Former name of [`crate::Authenticator`].
#[deprecated(note = "renamed to `Authenticator`")]
pub type Gate = crate::Authenticator;

/// Former name of [`crate::RecoveredMember`].
#[cfg(feature = "cluster")]
#[deprecated(note = "renamed to `RecoveredMember`")]
pub type Survivor = crate::RecoveredMember;
