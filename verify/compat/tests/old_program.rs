//! A program of this tree on the embedded databases that earlier releases wrote.

use std::process::Command;

#[test]
fn old_program_continues_an_old_database() {
    for commit in include_str!("../releases.txt").lines() {
        continue_database(&commit[..7]);
    }
}

fn continue_database(release: &str) {
    let directory = tempfile::tempdir().unwrap();
    let archive = &format!("{}/stored-{release}.tar.gz", env!("CARGO_MANIFEST_DIR"));
    assert!(
        Command::new("tar").args(["-xzf", archive, "embedded"]).current_dir(&directory).status().unwrap().success()
    );
    // In the fixture, Alice has three coins.
    for coins in [4, 5] {
        let output =
            Command::new(env!("CARGO_BIN_EXE_old-program")).arg(directory.path().join("embedded")).output().unwrap();
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        assert_eq!(String::from_utf8_lossy(&output.stdout), format!("alice: Some([{coins}])\n"));
    }
}
