//! Two doctors are on call, and one may leave if the other one stays. Both ask at the same time.
//!
//! `cargo run --release -p seriatim-kv --example write_skew`

use seriatim_kv::{Db, Error, Isolation, RetryPolicy, RunOptions};

fn main() -> Result<(), Error> {
    for isolation in [Isolation::Snapshot, Isolation::Serializable] {
        let db = Db::in_memory()?;
        let on_call = db.table("on call");
        db.run(|tx| [b"ann", b"bob"].iter().try_for_each(|doctor| tx.put(&on_call, *doctor, b"yes")))?;

        let options = RunOptions { isolation, retry: RetryPolicy::once(), ..RunOptions::default() };
        let is_there = |value: Option<Vec<u8>>| value.is_some_and(|value| value == b"yes");
        let ann = db.run_with(options, |tx| {
            let bob_stays = is_there(tx.get(&on_call, b"bob")?);
            // Meanwhile Bob sees the same snapshot, asks about Ann, and leaves.
            db.independent().run_with(options, |other| match is_there(other.get(&on_call, b"ann")?) {
                true => other.put(&on_call, b"bob", b"no"),
                false => Ok(()),
            })?;
            if bob_stays { tx.put(&on_call, b"ann", b"no") } else { Ok(()) }
        });

        let view = db.snapshot()?;
        let left = view.scan(&on_call, ..)?.filter(|entry| entry.as_ref().is_ok_and(|entry| entry.value == b"yes"));
        println!(
            "{isolation:?}: {} on call; may Ann leave? {}",
            left.count(),
            match ann {
                Ok(_) => "yes".to_owned(),
                Err(error) => format!("no, {error}"),
            }
        );
    }
    Ok(())
}
