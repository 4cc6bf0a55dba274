//! The files that root creates in another user's directory.

use std::fs;
use std::os::unix::fs::{MetadataExt, chown};

use seriatim_kit::Signal;

use crate::common::{Ended, command};

const NOBODY: u32 = 65_534;

#[test]
fn new_files_belong_to_the_owner_of_their_directory() {
    let home = tempfile::tempdir().unwrap();
    let directories = ["data", "archive"].map(|name| home.path().join(name));
    for directory in &directories {
        fs::create_dir(directory).unwrap();
        chown(directory, Some(NOBODY), None).expect("this test needs root");
    }
    let mut serve = command("serve --listen 127.0.0.1:0 --data data");
    let (mut server, _) = seriatim_kit::serve(serve.current_dir(&home), &home.path().join("ports")).unwrap();
    server.signal(Signal::TERM).unwrap();
    assert!(server.wait().unwrap().success());
    Ended::after(command("backup create --data data --to archive -o json").current_dir(&home)).ok();
    for directory in directories {
        let files = directory.read_dir().unwrap();
        let mut owners: Vec<_> = files.map(|file| file.unwrap().metadata().unwrap().uid()).collect();
        owners.dedup();
        assert_eq!(owners, [NOBODY]);
    }
}
