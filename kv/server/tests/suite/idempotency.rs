//! Which claims of an idempotency key count as the same request.

use std::time::Duration;

use seriatim_core::WritePointer;
use seriatim_kv::{MemoryStore, Table};
use seriatim_net::{Authenticator, ServerOptions, Tokens};
use seriatim_tables::TableLimits;
use seriatim_wire::tables::Fingerprint::{self, AnyRun, Run, Write};
use seriatim_wire::tables::{Action, Claim, FailureKind, Target};
use seriatim_wire::{Hello, Role};

use crate::support::{Peer, Served, logged, new, options, sequencer};

fn claim(peer: &mut Peer, target: Target<'_>, claim: Claim<'_>) -> Result<WritePointer, FailureKind> {
    let answer = peer.step(target, &[], Action::Claim(claim));
    answer.map(|(tx, _)| tx).map_err(|failure| failure.kind)
}

/// Claims a key as a client does, first without a result and then with one, and commits.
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
