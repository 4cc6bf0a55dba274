//! Former names of public items, for programs that use them.

use crate::Bug;
// A re-export cannot warn, but unlike a type alias it allows `use PlantName::*`.
pub use crate::Bug as PlantName;

/// Former name of [`crate::BUGS`].
#[deprecated(note = "renamed to `BUGS`")]
pub const PLANTS: &[(&str, Bug, &str)] = crate::BUGS;

/// Former name of [`crate::CLUSTER_BUGS`].
#[deprecated(note = "renamed to `CLUSTER_BUGS`")]
pub const CLUSTER_PLANTS: &[(&str, Bug, &str)] = crate::CLUSTER_BUGS;

/// Former name of [`crate::bugs_of_cluster`].
#[deprecated(note = "renamed to `bugs_of_cluster`")]
pub fn plants_of_cluster() -> impl Iterator<Item = &'static (&'static str, Bug, &'static str)> {
    crate::bugs_of_cluster()
}
