//! Commands that would expose writes that a registered store has not cleaned.

use seriatim_client::Client;
use seriatim_core::{BeginOptions, StoreName, WritePointer};
use seriatim_kit::until;

use crate::common::{Served, commit};

/// Exit code, and stdout with stderr.
fn ask(served: &Served, line: &str) -> (i32, String) {
    let ended = served.run(line);
    (ended.code, format!("{}{}", ended.out(), ended.errors))
}

/// An invalid transaction that the store rome has cleaned, and bern has not.
fn half_cleaned(client: &Client) -> WritePointer {
    let [bern, rome] = ["bern", "rome"].map(|name| StoreName::new(name).unwrap());
    client.register_store(&bern).unwrap();
    client.register_store(&rome).unwrap();
    let tx = client.begin(BeginOptions { timeout_ms: Some(1), ..BeginOptions::default() }).unwrap().leave_open();
    client.invalidate(tx).unwrap();
    commit(client, "k");
    let bound = until("the clean bound", || Some(client.clean_bound().unwrap().clean).filter(|bound| *bound >= tx));
    client.store_cleaned(&rome, bound).unwrap();
    tx
}

#[test]
fn forgetting_an_uncleaned_transaction_takes_force() {
    let log = tempfile::NamedTempFile::new().unwrap();
    let arguments = ["--write-delay-secs", "0"];
    let served = Served::start_with_stderr(tempfile::tempdir().unwrap(), &arguments, log.reopen().unwrap().into());
    let client = served.connect();
    for line in ["invalid truncate TX", "invalid truncate --before now+1h", "tx abort TX"] {
        let line = line.replace("TX", &half_cleaned(&client).to_string());
        for (consent, expected) in [("--dry-run", 0), ("--yes", 1)] {
            let (code, text) = ask(&served, &format!("{line} {consent}"));
            assert!(text.contains("store \"bern\" has not cleaned") && text.contains("--force"), "{line}: {text}");
            assert_eq!(code, expected, "{line}: {text}");
        }
        assert_eq!((ask(&served, &format!("{line} --force")).0, client.state().unwrap().invalid), (1, 1), "{line}");
        assert_eq!(
            (ask(&served, &format!("{line} --force --yes")).0, client.state().unwrap().invalid),
            (0, 0),
            "{line}"
        );
    }
    until("a warning", || std::fs::read_to_string(&log).unwrap().find("truncated before a store had cleaned"));
}

#[test]
fn new_database_of_tables_is_not_listed_as_behind() {
    let served = Served::start(&["--dev"]);
    let client = served.connect();
    for name in ["tables/new", "bern"] {
        client.register_store(&StoreName::new(name).unwrap()).unwrap();
    }
    let (_, text) = ask(&served, "store ls");
    assert!(text.contains("\"bern\" is behind") && !text.contains("tables clean"), "{text}");
}

#[test]
fn strict_store_vouches_for_no_plain_writer() {
    for command in [None, Some("store register bern"), Some("store register bern --strict")] {
        let served = Served::start(&["--dev", "--write-delay-secs", "0"]);
        let (first, second) = (served.connect().with_registered_stores(), served.connect());
        let bern = StoreName::new("bern").unwrap();
        if let Some(command) = command {
            assert_eq!(ask(&served, command).0, 0);
        } else {
            first.register_store(&bern).unwrap();
        }
        // A cleaner may register it too.
        served.connect().register_store(&bern).unwrap();
        let [_, plain] = [&first, &second].map(|client| {
            let tx =
                client.begin(BeginOptions { timeout_ms: Some(1), ..BeginOptions::default() }).unwrap().leave_open();
            client.invalidate(tx).unwrap();
            tx
        });
        commit(&first, "k");
        let bound = until("the bound", || Some(first.clean_bound().unwrap().clean).filter(|bound| *bound >= plain));
        first.store_cleaned(&bern, bound).unwrap();
        assert_eq!(Vec::from_iter(first.snapshot().unwrap().get().unwrap().invalid.pointers.iter()), [plain]);
        served
            .ask(&["store", "remove", "unregistered writers", "--dry-run"])
            .prints(0, "in every store that is not registered");
    }
}

#[test]
fn aborting_an_open_writer_names_the_stores() {
    let served = Served::start(&["--dev"]);
    let client = served.connect();
    ask(&served, "store register bern");
    for deferred in [false, true] {
        let tx = client.begin(BeginOptions { deferred, ..BeginOptions::default() }).unwrap().leave_open();
        let (code, text) = ask(&served, &format!("tx abort {tx} --yes"));
        assert_eq!((code, text.contains("remain in store \"bern\"")), (0, !deferred), "{text}");
    }
}

#[test]
fn commands_that_match_nothing_say_so() {
    let served = Served::start(&["--dev"]);
    let client = served.connect();
    let tx = client.begin(BeginOptions::default()).unwrap().leave_open();
    client.abort_after_rollback(tx).unwrap();
    for line in
        ["invalid truncate TX", "invalid truncate --before now", "tx invalidate TX", "tx abort TX", "store remove a"]
    {
        let (_, text) = ask(&served, &format!("{} --yes", line.replace("TX", &tx.to_string())));
        assert!(text.contains("nothing was done: "), "{line}: {text}");
    }
}
