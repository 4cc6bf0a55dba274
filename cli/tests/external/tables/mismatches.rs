//! `seriatim tables status`, and stores that do not match.

use super::*;

fn registered(served: &Served) -> Vec<String> {
    served.connect().pruning().unwrap().stores.iter().map(|(name, _)| name.to_string()).collect()
}

#[test]
fn status_shows_records_and_kinds_and_writes_nothing() {
    let site = Site::start();
    let served = Served::start(&QUICK);
    let status = |stores: List<'_>| {
        site.list("bank.toml", "redis", stores);
        site.run(&format!("status --stores bank.toml --addr {}", served.address))
    };
    assert!(status(BANK).ok()["stores"][0]["record"].is_null());
    assert!(registered(&served).is_empty());
    write(&site.db(BANK, &served), 1);
    let shown = status(BANK).ok();
    let record = &shown["stores"][1]["record"];
    assert_eq!((&record["shard"], &record["sequencer_id"]), (&"rome".into(), &shown["sequencer_id"]));
    assert_eq!(registered(&served), [record["registration"].as_str().unwrap()]);
    assert_eq!(shown["tables"][2], serde_json::json!({ "name": "visits", "kind": "with adds" }));
    status(&[("bern", 1), ("rome", 0)]).prints(3, "list all its shards under their names");
    status(&[("bern", 0)]).prints(3, "which is not listed");
    status(&[("bern", 0), ("rome", 2)]).prints(3, "has no identity record");
}

#[test]
fn empty_stores_are_neither_cleaned_nor_backed_up() {
    let site = Site::start();
    let served = Served::start(&QUICK);
    site.list("bank.toml", "redis", BANK);
    for command in ["clean --once", "backup --to copy"] {
        site.run(&format!("{command} --stores bank.toml --addr {}", served.address)).fails(1, "hold no database");
    }
    assert!(registered(&served).is_empty());
}

#[test]
fn mismatch_stops_every_command_and_changes_nothing() {
    let site = Site::start();
    let (served, another) = (Served::start(&QUICK), Served::start(&QUICK));
    write(&site.db(BANK, &served), 1);
    let (before, original) = (contents(&site.db(BANK, &served)), registered(&served));
    for (stores, sequencer, why) in
        [(&BANK[..1], &served, "which is not listed"), (BANK, &another, "belongs to sequencer")]
    {
        site.list("bank.toml", "redis", stores);
        let run = |line: &str| site.run(&format!("{line} --stores bank.toml --addr {}", sequencer.address));
        run("status").prints(3, why);
        for line in ["clean --once", "init"] {
            run(line).fails(3, why);
        }
    }
    assert_eq!((registered(&served), registered(&another)), (original, Vec::new()));
    assert_eq!(contents(&site.db(BANK, &served)), before);
}
