//! The probes of the table of rights. Each tries one thing with the caller's token, and returns whether it got that.

use std::io::Write as _;
use std::num::NonZeroU64;
use std::time::{Duration, Instant};

use seriatim_client::{Client, ClientOptions};
use seriatim_core::WritePointer;
use seriatim_wire::tables::jobs::{JobAction, JobStep, Policy, Take, WorkerAction, WorkerCall};
use seriatim_wire::tables::replies::{Followed, Reply};
use seriatim_wire::tables::store_calls::{StorePiece, decode_answer};
use seriatim_wire::tables::{
    Action, Begin, Call, Claim, Consume, Failure, FailureKind, Filter, Fingerprint, Follow, FollowAction, Manage,
    ManageAction, Part, Selector, TableOp, Target, Watch, Write,
};

use super::site::{Caller, Consumer, DAMAGED_KEY, SECRET, Shown};
use crate::support::{ANY_TOTAL, Served, ascending, keys, new, once, whole};

/// The result of a request, or `None` if it was refused as a missing right must be. Panics at any other failure.
#[track_caller]
fn granted<T>(result: Result<T, Failure>) -> Option<T> {
    match result {
        Ok(value) => Some(value),
        Err(Failure { kind: FailureKind::Forbidden, is_retryable: false, .. }) => None,
        Err(other) => panic!("{other:?}"),
    }
}

/// Sends the write in the commit of a spare.
pub fn commits(caller: &mut Caller<'_>, write: Write<'_>) -> bool {
    granted(caller.peer.write(&[write])).is_some()
}

pub fn inserts(caller: &mut Caller<'_>, table: &str) -> bool {
    let key = caller.own_key.clone();
    commits(caller, Write::Insert(table, key.as_bytes(), b""))
}

pub fn learns_a_value_by_an_insert(caller: &mut Caller<'_>) -> bool {
    caller.site.caller("admin").peer.write(&[Write::Put("sent", b"taken", SECRET.as_bytes())]).unwrap();
    let failure = caller.peer.write(&[Write::Insert("sent", b"taken", b"")]).unwrap_err();
    failure.message.contains(SECRET)
        || matches!(failure.kind, FailureKind::ConditionFailed(failed) if failed.found.is_some())
}

/// Repeats a commit, of the caller or of an admin.
pub fn learns_a_total(caller: &mut Caller<'_>, is_own: bool) -> bool {
    let mut admin = caller.site.caller("admin");
    let owner = if is_own { &mut caller.peer } else { &mut admin.peer };
    let tx = owner.begin(&[]);
    granted(owner.numbers(tx, &[Write::AddAndGet("shop.stock", b"k", 0, ANY_TOTAL)])).is_some()
        && !caller.peer.numbers(tx, &[]).unwrap().is_empty()
}

pub fn writes(caller: &mut Caller<'_>, write: Write<'_>) -> bool {
    granted(caller.peer.step(new(), &[write], Action::Write)).is_some()
}

/// For the token `shop`, only the second write is forbidden.
pub fn writes_before_a_read(caller: &mut Caller<'_>) -> bool {
    let writes = [Write::Put("shop.carts", b"k", b"v"), Write::Put("users", b"k", b"v")];
    granted(caller.peer.step(new(), &writes, Action::Get(keys("prices", &["k"])))).is_some()
}

pub fn reads(caller: &mut Caller<'_>, target: Target<'_>, action: Action<'_>) -> bool {
    granted(caller.peer.step(target, &[], action)).is_some()
}

/// For the token `shop`, only the second part may be forbidden.
pub fn queries(caller: &mut Caller<'_>, part: Part<'_>) -> bool {
    granted(caller.peer.query(new(), &[Part::Values(keys("prices", &["k"])), part])).is_some()
}

pub fn deletes_range(caller: &mut Caller<'_>, table: &str) -> bool {
    queries(caller, Part::Delete(ascending(seriatim_wire::tables::Range { prefix: b"absent", ..whole(table) })))
}

/// The transaction is never committed.
pub fn drops(caller: &mut Caller<'_>, table: &str) -> bool {
    let manage = Action::Manage(Manage { table, action: ManageAction::Drop });
    granted(caller.peer.ask(manage)).is_some()
}

pub fn takes(caller: &mut Caller<'_>, queue: &str) -> bool {
    let policy = Policy { lease_ms: NonZeroU64::MIN, attempts_max: 3, first_pause_ms: 0 };
    let action = WorkerAction::Take(Take { worker: 1, process: 1, policy, wait_ms: 0 });
    granted(caller.peer.work(&WorkerCall { queue, action })).is_some()
}

fn acts_on_queue(caller: &mut Caller<'_>, queue: &str, action: JobAction<'_>) -> bool {
    granted(caller.peer.ask(Action::Job(JobStep { queue, action }))).is_some()
}

pub fn cancels(caller: &mut Caller<'_>, queue: &str) -> bool {
    acts_on_queue(caller, queue, JobAction::Cancel("1000000000-0"))
}

pub fn lists_failed_jobs(caller: &mut Caller<'_>, queue: &str) -> bool {
    acts_on_queue(caller, queue, JobAction::Failed { cursor: b"", limit: NonZeroU64::MIN })
}

pub fn meets_anothers_idempotency_key(caller: &mut Caller<'_>) -> bool {
    let claim =
        || Action::Claim(Claim { key: caller.own_key.as_bytes(), fingerprint: None, result: SECRET.as_bytes() });
    let without_tokens = Served::of(caller.site.served.db.clone());
    let mut owner = without_tokens.connect();
    let (tx, _) = owner.ask(claim()).unwrap();
    owner.commit(tx, &[]).unwrap();
    let claim = claim();
    caller.peer.ask(claim).is_err_and(|failure| matches!(failure.kind, FailureKind::Repeated(_)))
}

pub fn claims(caller: &mut Caller<'_>) -> bool {
    let claim = Action::Claim(Claim { key: b"never committed", fingerprint: None, result: b"" });
    granted(caller.peer.ask(claim)).is_some()
}

pub fn claims_among_writes(caller: &mut Caller<'_>) -> bool {
    let claim = Write::Claim(b"never committed", Fingerprint::AnyRun, b"");
    granted(caller.peer.extended_step(new(), &[claim], Action::Write)).is_some()
}

pub fn rebuilds(caller: &mut Caller<'_>, table: &str) -> bool {
    let consume = Consume { begin: Begin::default(), wait_ms: 0, batch: 1, rebuilt: vec![table] };
    let filter = Filter { selectors: vec![Selector::Prefix("prices", b"")], ..Filter::default() };
    asks_feed(caller, "shop-3", (filter, FollowAction::Consume(consume)), |_| ()).is_some()
}

/// Sends a follow with a filter, and passes its result to `look`.
fn asks_feed<T>(
    caller: &mut Caller<'_>,
    holder: &str,
    (filter, action): (Filter<'_>, FollowAction<'_>),
    look: impl FnOnce(Followed<'_>) -> T,
) -> Option<T> {
    let request = Call::Follow(Follow { holder, cursor: b"", filter: Some(filter), action });
    caller.peer.send(&request);
    let body = caller.peer.receive().unwrap();
    let Ok(Reply::Follow(_, result)) = Reply::decode(&request, &body) else { panic!("no reply") };
    granted(result).map(|(_, answer)| look(answer))
}

pub fn filters(caller: &mut Caller<'_>, selector: Selector<'_>) -> bool {
    let filter = Filter { selectors: vec![selector], ..Filter::default() };
    asks_feed(caller, "", (filter, FollowAction::Open("")), |_| ()).is_some()
}

pub fn watches(caller: &mut Caller<'_>, table: &str) -> bool {
    asks_feed(
        caller,
        "",
        (Filter::default(), FollowAction::Watch(Watch { table, key: b"k", seen: None, wait_ms: 0 })),
        |_| (),
    )
    .is_some()
}

/// Whether the first copy of a new consumer has a row of this table.
pub fn consumer_copies(caller: &mut Caller<'_>, table: &str) -> bool {
    let mut admin = caller.site.caller("admin");
    admin.peer.write(&[Write::Put(table, b"copied", b"v")]).unwrap();
    admins_consumer(caller, "shop-2").ask(&mut admin.peer, FollowAction::Remove).unwrap();
    let consume = Consume { begin: Begin::default(), wait_ms: 0, batch: 100, rebuilt: Vec::new() };
    let request = (Filter::default(), FollowAction::Consume(consume));
    let mut has_row = false;
    while let Some(Some(tx)) = asks_feed(caller, "shop-2", request.clone(), |answer| {
        let Followed::Work(tx, commits) = answer else { panic!("{answer:?}") };
        has_row |= commits.iter().flat_map(|commit| &commit.writes).any(|write| write.table() == Some(table));
        tx
    }) {
        caller.peer.commit(tx, &[]).unwrap();
    }
    has_row
}

pub fn reads_in_a_spare(caller: &mut Caller<'_>) -> bool {
    let spare = caller.peer.begin(&[]);
    reads(caller, Target::Open(spare), Action::Get(keys("users", &["k"])))
}

pub fn ends_own(caller: &mut Caller<'_>, action: Action<'_>) -> bool {
    let tx = caller.peer.begin(&[]);
    granted(caller.peer.step(Target::Open(tx), &[], action)).is_some()
}

pub fn ends_anothers(caller: &mut Caller<'_>, action: Action<'_>) -> bool {
    let mut owner = caller.site.caller("client");
    let tx = owner.peer.begin(&[Write::Put("users", b"k", b"v")]);
    drop(caller.peer.step(Target::Open(tx), &[], action));
    owner.peer.commit(tx, &[]).is_err()
}

pub fn reads_in_anothers(caller: &mut Caller<'_>) -> bool {
    let mut owner = caller.site.caller("client");
    let tx = owner.peer.begin(&[Write::Put("prices", b"k", b"uncommitted")]);
    caller.peer.step(Target::Open(tx), &[], Action::Get(keys("prices", &["k"]))).is_ok()
}

pub fn lists(caller: &mut Caller<'_>, table: &str) -> bool {
    caller.peer.send(&Call::Tables);
    let body = caller.peer.receive().unwrap();
    let Ok(Reply::Tables(Ok(tables))) = Reply::decode(&Call::Tables, &body) else { panic!("no list of tables") };
    tables.iter().any(|listed| listed.name == table)
}

/// A consumer that an admin has opened. A caller that sends its cursor has thus skipped its own Open.
fn admins_consumer(caller: &Caller<'_>, holder: &str) -> Consumer {
    Consumer::open(&mut caller.site.caller("admin").peer, holder)
}

pub fn follows(caller: &mut Caller<'_>, holder: &str, action: FollowAction<'_>) -> bool {
    granted(admins_consumer(caller, holder).ask(&mut caller.peer, action)).is_some()
}

pub fn acknowledges(caller: &mut Caller<'_>) -> bool {
    let end = admins_consumer(caller, "").position;
    follows(caller, "mailer", FollowAction::Acknowledge(&end))
}

pub fn reads_in_a_first_copy(caller: &mut Caller<'_>) -> bool {
    let consumer = admins_consumer(caller, "");
    let call = consumer.call(FollowAction::FirstCopy(0));
    caller.peer.send(&call);
    let body = caller.peer.receive().unwrap();
    let Ok(Reply::Follow(_, Ok((_, Followed::Copy(tx))))) = Reply::decode(&call, &body) else { panic!("no copy") };
    reads(caller, Target::Open(tx), Action::Get(keys("users", &["k"])))
}

/// What the caller gets from the feed of a commit with these writes.
fn polled(caller: &mut Caller<'_>, writes: &[Write<'_>]) -> Vec<Shown> {
    let mut consumer = admins_consumer(caller, "");
    caller.site.caller("admin").peer.write(writes).unwrap();
    consumer.ask(&mut caller.peer, FollowAction::Poll(0)).unwrap()
}

/// Whether the caller gets this table or topic of a commit that has several.
pub fn feed_has(caller: &mut Caller<'_>, name: &str) -> bool {
    let writes = [Write::Put("prices", b"k", b"v"), Write::Delete("users", b"k"), Write::Emit("mail", b"hi")];
    polled(caller, &writes).iter().flat_map(|commit| &commit.names).any(|shown| shown == name)
}

pub fn feed_has_commit_of_users(caller: &mut Caller<'_>) -> bool {
    !polled(caller, &[Write::Put("users", b"k", b"v")]).is_empty()
}

/// Begins the next attempt of the caller's only run. It is serializable, reads the caller's key of the table `read`,
/// and writes that of `shop.carts`. Returns `None` if the token may not do that.
fn attempt(caller: &mut Caller<'_>, read: &str) -> Option<WritePointer> {
    let begin = Target::New(Begin { is_serializable: true, run: 1, ..Begin::default() });
    let write = Write::Put("shop.carts", caller.own_key.as_bytes(), b"v");
    let answer = caller.peer.step(begin, &[write], Action::Get(keys(read, &[caller.own_key.as_str()])));
    granted(answer).map(|(tx, _)| tx)
}

/// Has an admin write the caller's key of a table. Returns false if that loses a conflict.
fn admin_writes(caller: &Caller<'_>, table: &str) -> bool {
    caller.site.caller("admin").peer.write(&[Write::Put(table, caller.own_key.as_bytes(), b"v")]).is_ok()
}

/// Makes an [`attempt`] lose a conflict over the caller's key of the table `lost`.
fn lose(caller: &mut Caller<'_>, read: &str, lost: &str) -> Option<Failure> {
    let tx = attempt(caller, read)?;
    assert!(admin_writes(caller, lost));
    let failure = caller.peer.commit(tx, &[]).unwrap_err();
    assert!(matches!(failure.kind, FailureKind::Conflict(_)) && failure.is_retryable, "{failure:?}");
    Some(failure)
}

/// Whether the attempt after a conflict takes a turn in the queue of the lost key, and so starts without a pause.
pub fn queues_for(caller: &mut Caller<'_>, table: &str) -> bool {
    lose(caller, table, table).is_some_and(|failure| failure.is_at_once)
}

/// Whether a run that has lost three times keeps others from writing a key that it has only read.
pub fn reserves_a_read(caller: &mut Caller<'_>) -> bool {
    /// A reservation lasts at least 250 ms. A write that has taken longer than this may have missed it.
    const CONCLUSIVE: Duration = Duration::from_millis(200);
    if (0..3).any(|_| lose(caller, "prices", "shop.carts").is_none()) {
        return false;
    }
    let began = Instant::now();
    let tx = attempt(caller, "prices").unwrap();
    let is_reserved = !admin_writes(caller, "prices");
    let is_conclusive = is_reserved || began.elapsed() < CONCLUSIVE;
    caller.peer.step(Target::Open(tx), &[], Action::Abort).unwrap();
    if is_conclusive { is_reserved } else { reserves_a_read(&mut caller.again()) }
}

/// Whether a run that checks and lowers a counter, and has lost three times to adds, keeps further adds away.
pub fn reserves_its_counter(caller: &mut Caller<'_>) -> bool {
    /// As in [`reserves_a_read`].
    const CONCLUSIVE: Duration = Duration::from_millis(200);
    let (key, mut admin) = (caller.own_key.clone(), caller.site.caller("admin"));
    let add = [Write::Add("shop.stock", key.as_bytes(), 1)];
    let begin = Target::New(Begin { is_serializable: true, run: 1, ..Begin::default() });
    for _ in 0..4 {
        let began = Instant::now();
        let read = caller.peer.step(begin, &add, Action::Count(keys("shop.stock", &[&key])));
        let Some((tx, _)) = granted(read) else { return false };
        if admin.peer.write(&add).is_err() {
            return true;
        }
        caller.peer.commit(tx, &[]).unwrap_err();
        if began.elapsed() >= CONCLUSIVE {
            return reserves_its_counter(&mut caller.again());
        }
    }
    false
}

pub fn learns_the_winners_label(caller: &mut Caller<'_>) -> bool {
    lose(caller, "prices", "shop.carts").is_some_and(|failure| format!("{failure:?}").contains(SECRET))
}

pub fn learns_a_stores_message(caller: &mut Caller<'_>) -> bool {
    let failure = caller.peer.step(once(), &[], Action::Get(keys("shop.carts", &[DAMAGED_KEY]))).unwrap_err();
    failure.message.contains(SECRET)
}

/// Sends the first piece of a call, which the server keeps if the caller may use the stores.
pub fn calls_a_store(caller: &mut Caller<'_>) -> bool {
    let mut out = Vec::new();
    let mut frame = TableOp::Store.request(&mut out, 2);
    StorePiece { call: 1, offset: 0, is_last: false, bytes: b"" }.put(frame.body());
    frame.finish();
    caller.peer.stream.write_all(&out).unwrap();
    let body = caller.peer.receive().unwrap();
    granted(decode_answer(&body).unwrap()).is_some()
}

/// A server without the feature `admin` makes no reports, and says so only to a caller that may have them.
pub fn asks_for_the_overview(caller: &mut Caller<'_>) -> bool {
    let mut out = Vec::new();
    TableOp::Overview.request(&mut out, 2).finish();
    caller.peer.stream.write_all(&out).unwrap();
    let body = caller.peer.receive().unwrap();
    !decode_answer(&body).unwrap().is_err_and(|failure| failure.kind == FailureKind::Forbidden)
}

pub fn speaks_to_the_sequencer(caller: &mut Caller<'_>) -> bool {
    let options = ClientOptions { token: Some(caller.token.as_str().into()), ..ClientOptions::default() };
    Client::connect_via_tables(caller.site.served.address, options).is_ok()
}

#[cfg(feature = "admin")]
pub fn gets_the_details(caller: &mut Caller<'_>) -> bool {
    let mut stream = std::net::TcpStream::connect(caller.site.admin_port.address).unwrap();
    let headers = format!("Host: localhost\r\nConnection: close\r\nAuthorization: Bearer {}", caller.token);
    stream.write_all(format!("GET /details HTTP/1.1\r\n{headers}\r\n\r\n").as_bytes()).unwrap();
    std::io::read_to_string(stream).unwrap().starts_with("HTTP/1.1 200")
}
