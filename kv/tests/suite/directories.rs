//! Permissions of the directories that this crate creates.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;

use seriatim_kv::{Db, Durability, FjallStore};

#[test]
fn new_directories_are_private_and_existing_ones_unchanged() {
    let root = tempfile::tempdir().unwrap();
    fs::set_permissions(&root, Permissions::from_mode(0o750)).unwrap();
    drop(Db::open(root.path().join("a/db")).unwrap());
    drop(FjallStore::open(root.path().join("b/rows"), Durability::Process).unwrap());
    let mode = |name| fs::metadata(root.path().join(name)).unwrap().permissions().mode() & 0o777;
    assert_eq!(["a", "a/db", "a/db/store", "b", "b/rows"].map(mode), [0o700; 5]);
    assert_eq!(mode("."), 0o750);
}
