//! Mistakes in `--store` and in a stores file.

use crate::common::Served;

#[test]
fn store_without_a_name_is_refused_without_its_password() {
    let served = Served::start(&[]);
    for store in ["redis+unix://:hunter2@/nowhere", "redis+unix://:hunter2@/nowhere?db=1", "=redis+unix://:hunter2@/"] {
        assert!(
            !served.ask(&["tables", "status", "--store", store]).fails(2, "--store").contains("hunter2"),
            "{store}"
        );
    }
}

/// Arguments show in the process list, and addresses may contain passwords.
#[test]
fn stores_file_errors_leak_no_password() {
    let served = Served::start(&[]);
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("stores.toml");
    let file = file.to_str().unwrap();
    for (text, expected) in [
        ("# mine\nbern = \"redis+unix://:secret@/nowhere\"\n", "store bern: the store refused to connect"),
        ("# mine\nbern = redis://:secret@nowhere\n", "line 2: "),
        ("bern = { secret = 1 }", "a store is a name and its address, as in bern = "),
        ("\"\" = \"redis://:secret@nowhere\"", "stores.toml: "),
        ("", "names no store"),
    ] {
        std::fs::write(file, text).unwrap();
        assert!(!served.ask(&["tables", "status", "--stores", file]).fails(1, expected).contains("secret"), "{text}");
    }
}

#[test]
fn unreachable_store_is_named() {
    let served = Served::start(&[]);
    served.run("tables status --store bern=redis+unix:///nowhere").fails(1, "store bern: the store refused to connect");
    served.run("tables status --store redis://127.0.0.1").fails(2, "NAME=URL");
}
