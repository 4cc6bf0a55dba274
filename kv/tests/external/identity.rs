//! A direct database whose Redis was wiped.

use seriatim_kv::{Db, Mismatch};

use crate::shared::identity::assert_refused;
use crate::support::accounts::{set, sum};
use crate::support::serving::embedded;

#[test]
fn wiped_store_is_recognised_by_its_address() {
    let server = crate::support::redis::RedisServer::start();
    let sequencer = embedded();
    set(&Db::new(server.store(), sequencer.clone()), 1).unwrap();
    server.run("FLUSHALL");
    let db = Db::new(server.store(), sequencer);
    assert_refused!(db, Mismatch::Missing { .. });
    db.attach().unwrap();
    assert_eq!(sum(&db).unwrap(), 0);
}
