//! Former names of public items, for programs that use them.
//!
//! Re-exports cannot warn. They are used where a type alias would not work: for a trait, a tuple constructor or `use
//! Enum::*`.

pub use crate::embedded::admin::StoreReportError as StoreError;
#[cfg(feature = "cluster")]
pub use crate::options::ClusterStart as Birth;
pub use crate::testing::BatchBug as BatchPlant;
pub use crate::testing::BugHooks as Plant;
pub use crate::testing::InjectedBug as Planted;
pub use crate::testing::NoBugs as Honest;

/// Former name of [`crate::Authenticator`].
#[deprecated(note = "renamed to `Authenticator`")]
pub type Gate = crate::tokens::Authenticator;

/// Former name of [`crate::RecoveredMember`].
#[cfg(feature = "cluster")]
#[deprecated(note = "renamed to `RecoveredMember`")]
pub type Survivor = crate::recovery::member::RecoveredMember;
