//! `seriatim tables convert`. `kv`'s tests stop it after each call, and `verify/compat` kills it.

use super::*;

#[test]
fn conversion_needs_confirmation_and_frees_pruning() {
    let site = Site::start();
    let served = Served::start(&QUICK);
    site.list("bank.toml", "redis", BANK);
    let run = |line: &str| site.run(&format!("{line} --stores bank.toml --addr {}", served.address));
    for line in ["convert --yes", "convert --cancel --yes"] {
        assert!(!run(line).fails(1, "the stores hold no database").contains("still direct"));
    }
    let db = site.db(BANK, &served);
    (1..=2).for_each(|round| write(&db, round));
    leave_invalid(&served);
    let expected = contents(&db);
    run("convert").fails(1, "Confirm with --yes");
    let plan = run("convert --dry-run").ok();
    assert_eq!((&plan["stage"], &plan["tables"][2]["rows"]), (&"direct".into(), &12.into()));
    site.redis.run(&["CONFIG", "SET", "maxmemory", "1"]).unwrap();
    run("convert --dry-run").prints(3, "make room");
    run("convert --yes").fails(3, "the database is still direct");
    site.redis.run(&["CONFIG", "SET", "maxmemory", "0"]).unwrap();
    assert_eq!(run("convert --cancel --yes").ok()["changed"], false);

    let report = run("convert --yes --partitions 4").ok();
    assert_eq!((&report["rows"], &report["partitions"]), (&expected.len().into(), &4.into()));
    assert_eq!((contents(&db), db.is_logged().unwrap()), (expected, true));
    assert_eq!(run("convert --yes").ok()["changed"], false);
    run("convert --cancel --dry-run").fails(1, "can no longer be cancelled");
    assert_eq!(run("verify").ok()["ok"], true);
    assert!(run("convert --remove-markers --yes").ok()["removed_markers"].as_u64() >= Some(24));
    until("the invalid transaction is forgotten", || {
        db.clean_pass(&mut |_| std::ops::ControlFlow::Continue(())).unwrap();
        (served.json(&["status"]).1["invalid"] == 0).then_some(())
    });
}
