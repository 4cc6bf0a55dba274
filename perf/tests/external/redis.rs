//! The comparison with Redis, and its sequencer of two scripts.

use seriatim_kit::Redis;

#[test]
fn redis_is_compared() {
    crate::common::assert_compared("redis", 5);
}

#[test]
fn scripts_let_the_first_committer_win() {
    let directory = tempfile::tempdir().unwrap();
    let redis = Redis::start(Redis::command(), directory.path(), "").unwrap();
    let run = |script: &str, keys: &[&str], arguments: &[&str]| {
        let script = script.replace('\n', r"\n");
        let key_count = (1 + keys.len()).to_string();
        redis.ask(&[&["EVAL", &script, &key_count, "clock"], keys, arguments].concat()).unwrap()
    };
    let begin = || run(include_str!("../../src/peers/redis/begin.lua"), &[], &[]);
    let commit = |start: &str, keys: &[&str]| run(include_str!("../../src/peers/redis/commit.lua"), keys, &[start]);
    assert_eq!([begin(), begin(), begin()], ["1", "2", "3"]);
    assert_eq!(commit("1", &["a", "b"]), "4");
    assert_eq!(commit("2", &["c", "b"]), "0");
    // The conflicting commit has not marked the key `c`.
    assert_eq!(commit("3", &["c"]), "5");
    assert_eq!(begin(), "6");
    assert_eq!(commit("6", &["a", "b", "c"]), "7");
}
