//! Two-step commits, checkpoints and image dumps, against a server that loses state and connections.

use crate::support::*;
use seriatim_client::{Client, ClientOptions, Error};
use seriatim_core::*;
use seriatim_kit::{ScriptedServer, Verdict};
use seriatim_wire::*;

#[test]
fn forgotten_checked_set_is_sent_in_full() {
    for attempts_max in [1, 8] {
        let (server, client) = connected_with(ClientOptions { attempts_max, ..ClientOptions::default() });
        let (tx, changes) = (client.begin(SHORT).unwrap().leave_open(), changes());
        // As after a restart, the server has no checked set.
        let csn = client.commit_checked(tx, &changes, 0).unwrap();
        assert_eq!(server.sequencer.status(tx), Status::Committed(csn));
        let sent = server.requests(|request| match request {
            Request::Commit(mut items) => items.next().map(|item| (item.checked, item.change_set())),
            _ => None,
        });
        assert_eq!(sent, [(Some(changes.digest()), ChangeSet::default()), (None, changes)]);
    }
}

#[test]
fn lost_reply_to_digest_commit_resolves_as_committed() {
    let (server, client) = connected();
    let (tx, changes) = (client.begin(SHORT).unwrap().leave_open(), changes());
    client.can_commit(tx, &changes).unwrap();
    server.on(Op::Commit, 1, Verdict::ServeAndClose);
    let csn = client.commit_checked(tx, &changes, 0).unwrap();
    assert_eq!(server.sequencer.status(tx), Status::Committed(csn));
}

/// Apache Tephra's client goes on for half a minute, and then reports another error.
#[test]
fn checkpoint_of_ended_transaction_is_not_retried() {
    let ended = Status::Invalid(InvalidCause::Expired);
    let (server, client) = connected();
    let tx = client.begin(SHORT).unwrap();
    server.sequencer.another_ends(tx.id(), ended);
    match tx.checkpoint().unwrap_err() {
        Error::Commit(CommitError::NotInProgress { ended: told, .. }) => assert_eq!(told, ended),
        other => panic!("{other}"),
    }
    assert_eq!(server.count(Op::Checkpoint), 1);
}

/// Checkpoints are numbered, so a lost reply leaks no pointer.
#[test]
fn lost_checkpoint_is_resent_with_the_same_number() {
    let (server, client) = connected();
    server.on(Op::Checkpoint, 1, Verdict::ServeAndClose);
    let tx = client.begin(SHORT).unwrap();
    let id = tx.id();
    assert_eq!(tx.checkpoint().unwrap(), WritePointer(id.0 + 1));
    assert_eq!(tx.checkpoint().unwrap(), WritePointer(id.0 + 2));
    let asked = server.requests(|request| if let Request::Checkpoint(mut all) = request { all.next() } else { None });
    assert_eq!(asked, [(id, 1), (id, 1), (id, 2)]);
    assert_eq!(tx.checkpoint_pointers(), [WritePointer(id.0 + 1), WritePointer(id.0 + 2)]);
    assert_eq!(tx.write_pointer(), WritePointer(id.0 + 2));
    tx.abort().unwrap();
    assert!(tx.checkpoint_pointers().iter().all(|pointer| pointer.0 >= 1 << 62));
}

/// Serves an image in pages of three bytes; from some page on it is another one.
fn paged(image: &'static [u8], another_from: u64, short_at: u64) -> (ScriptedServer, Client) {
    let (server, client) = connected();
    server.script_all(move |call| {
        let Request::Image(asked) = call.request else { return Verdict::Serve };
        let rest = &image[asked.offset as usize..];
        let bytes = if asked.offset >= short_at { &rest[..0] } else { &rest[..rest.len().min(3)] };
        let number = if asked.offset >= another_from { 9 } else { 8 };
        reply::image(call.out, call.id, ImagePage { number, total: image.len() as u64, bytes });
        Verdict::Done
    });
    (server, client)
}

#[test]
fn image_dump_never_mixes_two_images() {
    let image = b"ten bytes.";
    let dump = |another_from, short_at| {
        let (_server, client) = paged(image, another_from, short_at);
        let mut out = Vec::new();
        client.dump_image(&mut out).map(|bytes| (bytes, out))
    };
    assert_eq!(dump(u64::MAX, u64::MAX).unwrap(), (10, image.to_vec()));
    assert!(matches!(dump(6, u64::MAX).unwrap_err(), Error::ImageGone { read: 6 }));
    assert!(matches!(dump(u64::MAX, 3).unwrap_err(), Error::ImageGone { read: 3 }));
}

#[test]
fn image_dump_reports_write_errors() {
    let (_server, client) = paged(b"image", u64::MAX, u64::MAX);
    match client.dump_image(&mut [0; 0].as_mut_slice()).unwrap_err() {
        Error::Write(error) => assert_eq!(error.kind(), std::io::ErrorKind::WriteZero),
        other => panic!("{other}"),
    }
    client.ping().expect("the connection is as good as before");
}
