//! Follows that wait: when they are answered, and what bounds them.

use seriatim_net::OUTPUT_BYTES_MAX;

use super::*;

fn wait_after(csn: u64) -> FeedRequest {
    FeedRequest::Follow(Follow { wait_ms: u32::MAX, ..after(csn) })
}

#[test]
fn follow_is_overtaken_and_answered_in_the_publishing_turn() {
    let (mut server, client) = start(&machine());
    let needing = Follow { needs: Some(CommitNumber(1)), wait_ms: 5_000, ..after(0) };
    let [for_commit, for_entry] =
        [FeedRequest::Follow(needing), wait_after(0)].map(|one| server.send_feed(client, one));
    server.finish(client, &["plain"]);
    let page = server.page(client, for_commit).unwrap();
    assert_eq!((page.complete_to, page.pieces.len()), (CommitNumber(1), 0));
    assert!(!server.has_reply(client, for_entry));

    let (tx, _) = server.begin(client);
    let commit = server.send_writes(client, tx, &[], writes(b"row"));
    server.turn();
    assert!(server.has_reply(client, commit));
    assert_eq!(content(&server.page(client, for_entry).unwrap()), [(2, &b"row"[..])]);
}

#[test]
fn follow_ends_with_its_wait_or_its_feed() {
    let (mut server, client) = start(&machine());
    let short = server.send_feed(client, FeedRequest::Follow(Follow { wait_ms: 7, ..after(0) }));
    let long = server.send_feed(client, wait_after(0));
    server.turns(2);
    assert_eq!(server.waits(), Some(Duration::from_millis(7)));
    server.clock_only(Duration::from_millis(6));
    assert!(!server.has_reply(client, short));
    server.clock_only(Duration::from_millis(1));
    assert_eq!(server.page(client, short).unwrap().pieces, []);
    server.pass(Duration::from_millis(59_992));
    assert!(!server.has_reply(client, long));
    server.clock_only(Duration::from_millis(1));
    assert_eq!(server.page(client, long).unwrap().pieces, []);

    let orphan = server.send_feed(client, wait_after(0));
    server.feed(client, FeedRequest::Remove(FEED)).unwrap();
    assert_eq!(server.feed_reply(client, orphan), Some(Err(FeedError::UnknownFeed(FEED))));
}

#[test]
fn waiting_follows_are_limited_and_end_with_their_connection() {
    let (mut server, client) = start(&machine());
    let over = |max| Err(FeedError::OverLimit { what: FeedLimit::Follows, value: max + 1, max });
    let followers: Vec<_> = (0..64).map(|_| server.connect(1)).collect();
    for follower in &followers {
        (0..64).for_each(|_| _ = server.send_feed(*follower, wait_after(0)));
    }
    server.turns(followers.len());
    assert_eq!(server.feed(followers[0], wait_after(0)), over(64));
    assert_eq!(server.feed(client, wait_after(0)), over(4_096));
    assert_eq!(server.follow(followers[0], after(0)).pieces, [], "one that is due needs no place");

    server.shut(followers[0]);
    server.disconnect(followers[1]);
    server.turn();
    assert!(server.is_closed(followers[0]) && server.is_closed(followers[1]));
    let id = server.send_feed(client, wait_after(0));
    server.write(client, b"row").unwrap();
    assert_eq!(server.page(client, id).unwrap().pieces.len(), 1);
}

#[test]
fn slow_reader_gets_its_pages_only_as_it_reads() {
    let mut machine = machine();
    // With all its pages in the output, the reader would be closed.
    machine.limits.waiting_bytes_max = 3 * OUTPUT_BYTES_MAX;
    let (mut server, client) = start(&machine);
    let slow = server.connect(2);
    let follows: Vec<_> = (0..40).map(|_| server.send_feed(slow, wait_after(0))).collect();
    let quick = server.send_feed(client, wait_after(0));
    server.block(slow, true);
    server.write(client, &vec![7; PIECE_BYTES_MAX]).unwrap();
    assert_eq!(server.page(client, quick).unwrap().pieces.len(), 1);
    server.pass(Duration::from_secs(2));
    assert!(!server.is_closed(slow) && server.waits() > Some(Duration::ZERO));

    server.block(slow, false);
    server.turns(2);
    assert!(!server.has_reply(slow, follows[39]), "the other clients get turns in between");
    assert_eq!(server.waits(), Some(Duration::ZERO));
    server.turns(TURNS);
    assert!(follows.into_iter().all(|id| server.page(slow, id).unwrap().pieces.len() == 1));
}

#[test]
fn page_has_at_most_four_mebibytes() {
    let (mut server, client) = start(&machine());
    (0..5).for_each(|_| _ = server.write(client, &vec![7; 1_000_000]).unwrap());
    let page = server.follow(client, after(0));
    assert_eq!((page.pieces.len(), page.complete_to, page.last), (4, CommitNumber(4), CommitNumber(5)));
}
