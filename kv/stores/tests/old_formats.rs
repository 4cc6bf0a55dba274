//! The embedded stores of all releases either open with their partitions, or are refused without a change.

mod fixtures;

use std::fs;

use seriatim_stores::Durability;
use seriatim_stores::fjall::FjallStore;
use seriatim_stores::fjall::beside_log::{Verified, headers, previewed_headers};
use seriatim_stores::partitions::Store;

#[test]
fn embedded_store_opens_or_is_refused_unchanged() {
    let root = fixtures::unpack();
    let (mut opened, mut refused) = (0, 0);
    for version in fixtures::files_in(root.path()).iter().filter(|file| file.ends_with("store/version")) {
        let directory = version.parent().unwrap();
        if fixtures::is_current(version) {
            let previewed = previewed_headers(&Verified::new(directory).unwrap(), directory).unwrap().unwrap();
            let store = FjallStore::open(directory, Durability::Sync).unwrap();
            assert!(store.manifest().unwrap().is_some() && !previewed.is_empty(), "{directory:?}");
            assert_eq!(headers(&store).unwrap(), previewed, "{directory:?}");
            opened += 1;
        } else {
            let content =
                || Vec::from_iter(fixtures::files_in(directory).into_iter().map(|it| (fs::read(&it).unwrap(), it)));
            let before = content();
            let refusal = FjallStore::open(directory, Durability::Sync).err().expect("a refusal");
            assert!(refusal.is_old_format(), "{refusal}");
            assert!(content() == before, "{directory:?}");
            refused += 1;
        }
    }
    assert!(opened >= 4 && refused >= 11, "{opened} opened, {refused} refused");
}
