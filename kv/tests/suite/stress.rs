//! A database that moves between threads.

use crate::support::Harness;

#[test]
fn a_database_crosses_threads_and_spawn_blocking() {
    let db = Harness::new(seriatim_kv::MemoryStore::new()).db;
    let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
    let table = db.table("t");
    runtime.block_on(async {
        let (task_db, task_table) = (db.clone(), table.clone());
        let task = tokio::task::spawn_blocking(move || task_db.run(|tx| tx.put(&task_table, b"k", b"v")));
        task.await.unwrap().unwrap();
        let view = db.snapshot().unwrap();
        let read = tokio::task::spawn_blocking(move || view.get(&table, b"k"));
        assert_eq!(read.await.unwrap().unwrap().as_deref(), Some(&b"v"[..]));
    });
}
