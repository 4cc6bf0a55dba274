//! The state that a database, its clones and its views share. Dropping the last of them closes it.

use std::sync::Arc;

use crate::coordinator::Coordinator;
use crate::hot_keys::HotKeys;
use crate::recorded::StoreBackoff;
use crate::shards::Shards;

pub(crate) struct Backend {
    pub store: Shards,
    pub coordinator: Arc<dyn Coordinator>,
    pub backoff: StoreBackoff,
    pub hot_keys: HotKeys,
}
