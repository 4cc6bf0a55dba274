//! Former names of public items, for programs that use them.
//!
//! Re-exports cannot warn. They are used where a type alias would not work: for a trait, a tuple constructor or `use
//! Enum::*`.

pub use seriatim_engine::BatchBug as BatchPlant;
pub use seriatim_engine::BugHooks as Plant;
#[cfg(feature = "cluster")]
pub use seriatim_engine::ClusterStart as Birth;
pub use seriatim_engine::InjectedBug as Planted;
pub use seriatim_engine::NoBugs as Honest;
pub use seriatim_engine::StoreReportError as StoreError;

/// Former name of [`crate::Authenticator`].
#[deprecated(note = "renamed to `Authenticator`")]
pub type Gate = crate::transport::tokens::Authenticator;

/// Former name of [`crate::RecoveredMember`].
#[cfg(feature = "cluster")]
#[deprecated(note = "renamed to `RecoveredMember`")]
pub type Survivor = seriatim_engine::RecoveredMember;
