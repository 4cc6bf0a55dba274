//! Removes the versions of invalid transactions, and the old versions that no reader needs.

use seriatim_client::BoxError;

use crate::Store;

impl Store {
    /// Makes one pass over all shards, and returns the number of removed versions. Several cleaners may run at once.
    pub fn clean(&self) -> Result<usize, BoxError> {
        let bounds = self.client.clean_bound()?;
        // The snapshot comes after the bounds, so it knows each invalid transaction up to them. That knowledge does not expire.
        let invalid = self.client.snapshot()?.get()?.invalid.clone();
        let mut removed = 0;
        for shard in &self.shards {
            let mut garbage = Vec::new();
            // The last key in which the pass has met the version that hides all older ones from every reader.
            let mut hidden_key = None;
            for version in shard.versions_with_prefix("") {
                let version = version?;
                let is_garbage = if invalid.contains(version.pointer) {
                    version.pointer <= bounds.clean
                } else if version.pointer > bounds.visible {
                    false
                } else {
                    let is_hidden = hidden_key.as_ref() == Some(&version.key);
                    hidden_key = Some(version.key.clone());
                    is_hidden || version.value.is_none()
                };
                if is_garbage {
                    garbage.push(version);
                }
            }
            // The oldest go first. If a deletion went before the versions that it hides, its key would come back.
            garbage.reverse();
            shard.remove(&garbage)?;
            self.client.store_cleaned(&shard.name, bounds.clean)?;
            removed += garbage.len();
        }
        Ok(removed)
    }
}
