//! Which claims of an idempotency key count as the same request.

use std::time::Duration;

use seriatim_core::WritePointer;
use seriatim_kv::{MemoryStore, Table};
use seriatim_net::{Authenticator, ServerOptions, Tokens};
use seriatim_tables::TableLimits;
use seriatim_wire::tables::Fingerprint::{self, AnyRun, Run, Write};
use seriatim_wire::tables::{self as wire, Action, Bounds, Claim, FailureKind, Target};
use seriatim_wire::{Hello, Role};

use crate::support::{Peer, Served, keys, logged, new, options, sequencer, values};

fn claim(peer: &mut Peer, target: Target<'_>, claim: Claim<'_>) -> Result<WritePointer, FailureKind> {
    let answer = peer.step(target, &[], Action::Claim(claim));
    answer.map(|(tx, _)| tx).map_err(|failure| failure.kind)
}

/// Claims a key as a client of the last release does, first without a result and then with one, and commits.
fn commit_key(peer: &mut Peer, key: &str, fingerprint: Option<Fingerprint>, result: &str) -> Result<(), FailureKind> {
    let first = Claim { key: key.as_bytes(), fingerprint, result: b"" };
    let tx = claim(peer, new(), first)?;
    claim(peer, Target::Open(tx), Claim { result: result.as_bytes(), ..first })?;
    peer.commit(tx, &[]).unwrap();
    Ok(())
}

fn repeated(result: &str) -> Result<(), FailureKind> {
    Err(FailureKind::Repeated(result.into()))
}

#[test]
fn key_of_another_request_is_refused() {
    let served = Served::start();
    let mut peer = served.connect();
    let requests = [None, Some(AnyRun), Some(Run(1)), Some(Run(2)), Some(Write(1)), Some(Write(2))];
    // For each committed request, `r` marks the later requests that repeat it.
    let expected = ["rrrrrr", "rrrr..", "rrr...", "rr.r..", "r...r.", "r....r"];
    for (first, expected) in requests.into_iter().zip(expected) {
        let key = format!("{first:?}");
        commit_key(&mut peer, &key, first, "receipt").unwrap();
        for (later, mark) in requests.into_iter().zip(expected.chars()) {
            let expected = if mark == 'r' { repeated("receipt") } else { Err(FailureKind::KeyReused) };
            assert_eq!(commit_key(&mut peer, &key, later, "other"), expected, "{later:?} after {first:?}");
        }
    }
}

#[test]
fn each_token_name_has_its_own_keys() {
    let db = logged(MemoryStore::new(), sequencer());
    let without_tokens = Served::of(db.clone());
    let lines =
        [("payroll", "a"), ("shop", "b"), ("shop", "c")].map(|(name, token)| Tokens::line(Role::Client, name, token));
    let gate = Some(Authenticator::new(Tokens::read(&lines.join("\n")).unwrap()));
    let served = Served::with(db, &ServerOptions { gate, ..options() }, TableLimits::default());
    let [mut payroll, mut shop, mut renewed_shop] = [b"a", b"b", b"c"]
        .map(|token| served.greet(Hello { credentials: token, ..Hello::new(token[0].into()) }).unwrap());

    commit_key(&mut payroll, "17", Some(AnyRun), "paid").unwrap();
    commit_key(&mut shop, "17", Some(AnyRun), "ordered").unwrap();
    assert_eq!(commit_key(&mut payroll, "17", Some(AnyRun), ""), repeated("paid"));
    assert_eq!(commit_key(&mut renewed_shop, "17", Some(AnyRun), ""), repeated("ordered"));

    // A server that looks only at the common row, as during a rolling upgrade, still finds the first claim.
    let keys = Table::new("seriatim.idempotency").with_time_to_live(Duration::from_secs(86_400));
    let common = served.db.run(|tx| tx.get(&keys, b"\x0017")).unwrap();
    assert_eq!(common.as_deref(), Some(&b"paid"[..]));

    commit_key(&mut without_tokens.connect(), "18", None, "without an owner").unwrap();
    assert_eq!(commit_key(&mut shop, "18", Some(Run(1)), ""), repeated("without an owner"));
}

fn claim_of(result: &str) -> wire::Write<'_> {
    wire::Write::Claim(b"payment", AnyRun, result.as_bytes())
}

/// A server whose tables exist, so that it needs no thread for a claim.
fn warm() -> (Served, Peer) {
    let served = Served::start();
    let mut peer = served.connect();
    commit_key(&mut peer, "earlier", None, "").unwrap();
    peer.write(&[wire::Write::Set("balances", b"alice", 5), wire::Write::Put("orders", b"first", b"")]).unwrap();
    (served, peer)
}

fn failure_of_new_claim(peer: &mut Peer) -> Result<(), FailureKind> {
    peer.extended_step(new(), &[claim_of("")], Action::Write).map(drop).map_err(|failure| failure.kind)
}

#[test]
fn claim_travels_with_a_read_and_its_result_with_the_commit() {
    let (_served, mut peer) = warm();
    let read = Action::Get(keys("orders", &["first"]));
    let (tx, found) = peer.extended_step(new(), &[claim_of("")], read.clone()).unwrap();
    assert_eq!(found, values(&[Some("")]));
    peer.numbers(tx, &[claim_of("draft"), wire::Write::Put("orders", b"second", b""), claim_of("receipt")]).unwrap();
    let failure = peer.extended_step(new(), &[claim_of("")], read).unwrap_err();
    assert_eq!(Err(failure.kind), repeated("receipt"));
}

#[test]
fn spare_commits_its_claim_in_one_request() {
    let (_served, mut peer) = warm();
    let spare = peer.begin(&[]);
    peer.numbers(spare, &[claim_of(""), wire::Write::Add("balances", b"alice", 1), claim_of("receipt")]).unwrap();
    assert_eq!(failure_of_new_claim(&mut peer), repeated("receipt"));
}

/// The floor is broken both in the spare's snapshot and at its commit, but the payment has committed between the two.
#[test]
fn spare_older_than_a_payment_never_calls_it_refused() {
    let (_served, mut peer) = warm();
    let take = wire::Write::AddWithin("balances", b"alice", -10, Bounds { floor: 0, ceiling: i64::MAX });
    let older = peer.begin(&[]);
    peer.write(&[wire::Write::Add("balances", b"alice", 5)]).unwrap();
    let (tx, _) = peer.extended_step(new(), &[claim_of("paid"), take], Action::Write).unwrap();
    peer.commit(tx, &[]).unwrap();
    let miss = peer.numbers(older, &[claim_of("paid twice"), take]).unwrap_err();
    assert!(matches!(miss.kind, FailureKind::Conflict(_)), "{miss}");
    assert_eq!(failure_of_new_claim(&mut peer), repeated("paid"));
}
