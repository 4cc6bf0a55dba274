//! Commits with writes, follows, holders and limits.

use super::*;

const DONE: Reply = Ok(FeedReply::Done);

fn tail_full(bytes_max: u64) -> FeedError {
    FeedError::TailFull { cause: TailCause::Store(name("store")), bytes_max }
}

fn limit_of<T: std::fmt::Debug>(refused: Result<T, FeedError>) -> FeedLimit {
    let Err(FeedError::OverLimit { what, .. }) = refused else { panic!("{refused:?}") };
    what
}

#[test]
fn bulk_with_writes_takes_one_ticket_and_one_sync() {
    let (mut node, mut list) = (Node::new(options(), FeedSettings::default()), CommitList::default());
    let all = [("a", 1), ("a", 2), ("", 3), ("b", 4)].map(|(label, key)| {
        let tx = node.begin_as(label);
        list.push(tx, (&keys([key])).into());
        list.attach(&writes(0, &[key as u8]));
        tx
    });
    let groups = node.log.log().stats().groups;
    let due = node.decide_list(&mut list);
    assert!(matches!(due.answer[..], [CommitAnswers::Bulk(BulkCommitted { count: 4, .. })]));
    assert!(!node.log.is_follow_due(&after(at(0))), "not durable yet");
    node.publish();
    assert!(node.log.is_follow_due(&after(at(0))));
    assert_eq!(node.log.log().stats().groups, groups + 1);
    let page = node.follow(after(at(0))).unwrap();
    assert_eq!(contents(&page), [(1, &[1][..]), (2, &[2]), (3, &[3]), (4, &[4])]);
    let heads: Vec<_> = page.pieces.iter().map(|piece| (piece.tx, piece.label.as_deref(), piece.at_ms)).collect();
    let labels = [Some("a"), Some("a"), None, Some("b")];
    assert_eq!(heads, [0, 1, 2, 3].map(|place| (all[place], labels[place], START_MS)));
}

#[test]
fn refused_commit_leaves_no_entry_and_takes_no_space() {
    let mut node = Node::new(options(), tail_of(2 * size(1)));
    let [winner, loser] = [node.begin(), node.begin()];
    assert_eq!(node.commit(winner, &keys([1]), writes(0, b"w")), Ok(1));
    let lost = node.commit(loser, &keys([1]), writes(0, b"l"));
    assert!(matches!(lost, Err(FeedError::Commit(CommitError::Conflict { .. }))), "{lost:?}");
    assert_eq!(node.write(b"x"), Ok(2));
    assert_eq!(contents(&node.follow(after(at(0))).unwrap()), [(1, &b"w"[..]), (2, b"x")]);
    let ended = Status::Committed(CommitNumber(1));
    let repeated = node.commit(winner, &keys([1]), writes(0, b"w"));
    assert_eq!(repeated, Err(CommitError::NotInProgress { tx: winner, ended }.into()), "though the tail is full");
}

#[test]
fn full_tail_refuses_writes_until_a_release_is_durable() {
    let mut node = Node::new(options(), tail_of(2 * size(10)));
    node.ask(hold("consumer", None, None)).unwrap();
    assert_eq!([node.write(&[0; 10]), node.write(&[0; 10])], [Ok(1), Ok(2)]);
    let [tx, plain] = [node.begin(), node.begin()];
    let status = node.log.feed_statuses().remove(0);
    assert_eq!((status.used_bytes, status.cause), (2 * size(10), Some(TailCause::Store(name("store")))));
    let now = node.now().sequencer;
    assert!(matches!(node.log.core().commit(now, plain, &keys([]), &mut Scratch::new()), Decision::Committed { .. }));
    let released = node.send(release("store", at(1)));
    let early = node.decide(tx, &keys([]), writes(0, b""));
    assert_eq!((early.ticket, node.outcomes(early.answer)), (None, vec![Err(tail_full(2 * size(10)))]));
    assert_eq!(node.answer(released), DONE);
    assert_eq!(node.commit(tx, &keys([]), writes(0, &[0; 10])), Ok(4), "what the consumer holds does not count");
    assert_eq!((node.info().start.0, node.info().bytes), (0, 3 * size(10)));
    assert_eq!(limit_of(node.write(&[0; 100])), FeedLimit::EntryBytes);
}

#[test]
fn follow_pages_by_size_and_waits_for_what_it_needs() {
    let mut node = Node::new(options(), FeedSettings::default());
    let tx = node.begin();
    assert_eq!([node.ask(stage(tx, 0, b"a")), node.ask(stage(tx, 1, b"b"))], [DONE, DONE]);
    assert_eq!([node.write(b"first"), node.commit(tx, &keys([]), writes(2, b"c"))], [Ok(1), Ok(2)]);
    let page = node.follow(Follow { bytes_max: (size(5) + size(1)) as u32, ..after(at(0)) }).unwrap();
    assert_eq!((contents(&page), page.complete_to.0), (vec![(1, &b"first"[..]), (2, b"a")], 1));
    let page = node.follow(Follow { skip: 1, bytes_max: 0, ..after(at(1)) }).unwrap();
    assert_eq!((contents(&page), page.pieces[0].index, page.pieces[0].count), (vec![(2, &b"b"[..])], 1, 3));
    let page = node.follow(Follow { skip: 2, ..after(at(1)) }).unwrap();
    assert_eq!((contents(&page), page.complete_to.0), (vec![(2, &b"c"[..])], 2));
    assert_eq!(node.follow(Follow { skip: 3, ..after(at(1)) }), Err(FeedError::Pieces { tx, staged: 3, named: 3 }));

    let needy = Follow { needs: Some(CommitNumber(3)), ..after(at(2)) };
    assert!(!node.log.is_follow_due(&needy));
    let (plain, now) = (node.begin(), node.now().sequencer);
    let _ = node.log.core().commit(now, plain, &keys([]), &mut Scratch::new());
    node.publish();
    assert!(node.log.is_follow_due(&needy) && !node.log.is_follow_due(&after(at(2))));
    let end = node.follow(Follow { after: None, ..needy }).unwrap();
    assert_eq!((end.last.0, end.complete_to.0, end.pieces.len()), (2, 3, 0));
}

#[test]
fn position_outside_the_tail_is_refused_with_its_bound() {
    let mut node = Node::new(options(), FeedSettings::default());
    assert_eq!([node.write(b"a"), node.write(b"b")], [Ok(1), Ok(2)]);
    node.ask(release("store", at(1))).unwrap();
    let foreign = FeedPosition { timeline: Timeline(8), ..at(1) };
    let cases = [
        (at(0), FeedError::BeforeTail { start: at(1) }),
        (at(3), FeedError::Ahead { end: at(2) }),
        (foreign, FeedError::UnknownTimeline(Timeline(8))),
    ];
    for (position, error) in cases {
        assert!(node.log.is_follow_due(&after(position)));
        assert_eq!(node.follow(after(position)), Err(error.clone()));
        assert_eq!(node.ask(hold("consumer", Some(position), None)), Err(error));
    }
    assert_eq!(node.ask(release("store", at(3))), Err(FeedError::Ahead { end: at(2) }));
    assert_eq!(node.info().holders.len(), 1);
}

#[test]
fn request_without_effect_writes_nothing() {
    let mut node = Node::without_feed(options(), FeedSettings::default());
    let (tx, unknown) = (node.begin(), FeedError::UnknownFeed(FEED));
    node.publish();
    let records = node.log.log().stats().records;
    assert_eq!(node.commit(tx, &keys([]), writes(0, b"")), Err(unknown.clone()));
    assert_eq!([node.ask(stage(tx, 0, b"")), node.ask(release("store", at(0)))], [Err(unknown.clone()), Err(unknown)]);
    assert_eq!(node.ask(FeedRequest::Remove(FEED)), DONE);
    assert_eq!(node.log.log().stats().records, records);
    assert_eq!(node.log.published().save_image()[0], 3);

    let created = node.ask(create());
    assert_eq!(created, Ok(FeedReply::Feeds(vec![node.info()])));
    assert_eq!([node.ask(create()), node.ask(release("store", at(0)))], [created, DONE]);
    assert_eq!(node.ask(hold("store", None, None)), Err(FeedError::WrongKind(name("store"))));
    assert_eq!(node.ask(release("other", at(0))), Err(FeedError::UnknownHolder(name("other"))));
    assert_eq!((node.log.log().stats().records, node.log.published().save_image()[0]), (records + 1, 4));
    assert_eq!(node.ask(FeedRequest::Remove(FEED)), DONE);
    assert_eq!(node.log.published().save_image()[0], 3);
}

#[test]
fn unpublished_changes_are_judged_in_their_order() {
    let mut node = Node::without_feed(options(), tail_of(size(1)));
    let [first, second] = [node.begin(), node.begin()];
    let _ = node.send(create());
    let committed = node.decide(first, &keys([]), writes(0, b"a"));
    node.publish();
    assert_eq!(node.outcomes(committed.answer), [Ok(1)]);

    let sent =
        [release("store", at(1)), release("store", at(0)), hold("late", Some(at(0)), None)].map(|r| node.send(r));
    assert!(sent.iter().all(|due| due.ticket.is_some()));
    assert_eq!(sent.map(|due| node.answer(due)), [DONE, DONE, Err(FeedError::BeforeTail { start: at(1) })]);

    let removed = node.send(FeedRequest::Remove(FEED));
    let denied = node.decide(second, &keys([]), writes(0, b"b"));
    assert_eq!(denied.ticket, removed.ticket, "a crash could undo the removal");
    assert_eq!(node.outcomes(denied.answer), [Err(FeedError::UnknownFeed(FEED))]);
    let _ = node.send(create());
    assert_eq!(node.commit(second, &keys([]), writes(0, b"b")), Ok(2));
    assert_eq!(node.write(b""), Err(tail_full(size(1))));
}

#[test]
fn release_needs_every_recorded_replica() {
    let mut node = Node::new(options(), FeedSettings::default());
    node.write(b"a").unwrap();
    let holder = name("store");
    let confirm = |replicas, confirmed| {
        FeedRequest::Release(Release { feed: FEED, holder: holder.clone(), to: at(1), replicas, confirmed, map: 0 })
    };
    let absent = |confirmed| Err(FeedError::ReplicasAbsent { holder: holder.clone(), confirmed, replicas: 2 });
    assert_eq!(node.ask(confirm(2, 1)), absent(1));
    node = node.crash();
    node.pass_ms(5);
    assert_eq!(node.ask(confirm(0, 0)), absent(0), "a deposed primary sees no replicas");
    node.pass_ms(5);
    assert_eq!(node.ask(confirm(1, 1)), absent(1));
    let absent = node.log.feed_statuses().remove(0).absent.remove(0);
    assert_eq!((absent.confirmed, absent.replicas, absent.since_ms), (1, 2, START_MS + 5));
    assert_eq!((node.info().start.0, node.log.feed_counts().unconfirmed_releases), (0, 2));
    assert_eq!(node.ask(FeedRequest::SetReplicas { feed: FEED, holder: holder.clone(), replicas: 1 }), DONE);
    assert_eq!(node.ask(confirm(1, 1)), DONE);
    assert_eq!((node.info().start.0, node.log.feed_statuses().remove(0).absent), (1, vec![]));
}

#[test]
fn remap_changes_stores_and_refuses_stale_requests() {
    let mut node = Node::new(options(), FeedSettings::default());
    let map = |id| FeedMap { id, bytes: vec![id as u8] };
    let remap = |replaces, id, stores: &[&str], from: Option<u64>| {
        let (stores, gains) = (stores.iter().copied().map(name).collect(), from.map(|csn| (name("new"), at(csn))));
        FeedRequest::Remap(FEED, Box::new(Remap { replaces, map: map(id), stores, gains }))
    };
    let released = |node: &Node| Vec::from_iter(node.info().holders.iter().map(|holder| holder.released.0));
    node.ask(hold("mover", None, None)).unwrap();
    assert_eq!([b"a", b"b", b"c"].map(|bytes| node.write(bytes)), [Ok(1), Ok(2), Ok(3)]);
    assert_eq!([node.ask(release("mover", at(1))), node.ask(release("store", at(3)))], [DONE; 2]);
    assert_eq!(node.ask(remap(0, 5, &["mover"], None)), Err(FeedError::WrongKind(name("mover"))));
    assert_eq!([(); 2].map(|()| node.ask(remap(0, 5, &["new", "store"], None))), [DONE; 2]);
    assert_eq!(released(&node), [1, 3, 3]);
    assert_eq!(node.ask(remap(0, 6, &["new"], None)), Err(FeedError::MapChanged));
    assert_eq!(node.ask(remap(5, 6, &["new"], Some(0))), Err(FeedError::BeforeTail { start: at(1) }));
    assert_eq!(node.ask(remap(5, 6, &["new"], Some(2))), DONE);
    assert_eq!(node.ask(release("new", at(3))), Err(FeedError::MapChanged));
    for _replayed_then_loaded in 0..2 {
        node = node.crash();
        assert_eq!((released(&node), node.info().map), (vec![1, 2], map(6)));
        node.save_image();
    }
}

#[test]
fn lagging_consumer_is_dropped_and_told_so() {
    let mut node = Node::new(options(), FeedSettings::default());
    let limits = |age_ms, bytes| Some(HolderLimits { age_ms, bytes });
    node.ask(hold("small", None, limits(1_000, size(1)))).unwrap();
    node.ask(hold("young", None, limits(100, 1_000))).unwrap();
    let dropped = |node: &Node| node.info().holders.iter().filter(|holder| holder.kind == HolderKind::Dropped).count();
    for (pause_ms, expected) in [(500, 0), (100, 0), (0, 1), (1, 2)] {
        node.pass_ms(pause_ms);
        let csn = node.write(b"x").unwrap();
        node.ask(release("store", at(csn))).unwrap();
        assert_eq!(dropped(&node), expected, "at commit {csn}");
    }
    assert_eq!((node.info().bytes, node.log.feed_counts().dropped_consumers), (0, 2));
    node = node.crash();
    let told = Err(FeedError::Dropped { holder: name("small"), start: at(4) });
    assert_eq!([node.ask(release("small", at(4))), node.ask(hold("small", None, None))], [told.clone(), told]);
    assert_eq!(node.ask(hold("small", Some(at(4)), None)), Ok(FeedReply::Held(at(4))));
    assert_eq!(limit_of(node.ask(hold("small", None, limits(u64::MAX, 1)))), FeedLimit::HolderAge);
    assert_eq!(limit_of(node.ask(hold("small", None, limits(1, u64::MAX)))), FeedLimit::HolderBytes);
}

#[test]
fn refusal_for_dropped_consumers_names_a_remedy_that_works() {
    let mut node = Node::new(options(), FeedSettings::default());
    let limits = Some(HolderLimits { age_ms: 100, bytes: 1_000 });
    (1..HOLDERS_MAX).for_each(|number| _ = node.send(hold(&number.to_string(), None, limits)));
    node.write(b"x").unwrap();
    node.pass_ms(200);
    node.write(b"x").unwrap();
    let dropped = node.info().holders.iter().filter(|holder| holder.kind == HolderKind::Dropped).count();
    assert_eq!(dropped, HOLDERS_MAX - 1);

    let refusal = node.ask(hold("new", None, None)).unwrap_err().to_string();
    assert!(["remove", "Dropped", "seriatim feed ls"].iter().all(|words| refusal.contains(words)), "{refusal}");
    assert_eq!(node.ask(FeedRequest::RemoveHolder { feed: FEED, holder: name("1") }), DONE);
    assert_eq!(node.ask(hold("new", None, None)), Ok(FeedReply::Held(at(2))));
}

#[test]
fn consumer_survives_one_entry_of_any_size() {
    let mut node = Node::new(options(), FeedSettings::default());
    node.ask(hold("search", None, Some(HolderLimits { age_ms: 1_000, bytes: 2 * size(1) }))).unwrap();
    let is_dropped = |node: &Node| node.info().holders.iter().any(|holder| holder.kind == HolderKind::Dropped);
    node.write(b"x").unwrap();
    let tx = node.begin();
    assert_eq!(node.ask(stage(tx, 0, &[1; 5_000])), DONE);
    let large = node.commit(tx, &keys([]), writes(1, &[2; 5_000])).unwrap();
    node.save_image();
    node = node.crash();
    node.write(b"x").unwrap();
    assert!(!is_dropped(&node), "entries before and after it");
    node.ask(release("search", at(large))).unwrap();
    node.write(&[3; 1_000]).unwrap();
    assert!(!is_dropped(&node), "the next large one");
    node.write(&[4; 1_000]).unwrap();
    assert!(is_dropped(&node), "two large ones, although the store still holds a larger one");
}

#[test]
fn full_tail_blames_what_is_in_the_way_of_the_transaction() {
    let mut node = Node::new(options(), tail_of(3 * size(10)));
    node.write(&[0; 10]).unwrap();
    let tx = node.begin();
    assert_eq!([0, 1].map(|index| node.ask(stage(tx, index, &[1; 10]))), [DONE, DONE]);
    assert_eq!(node.write(b""), Err(FeedError::TailFull { cause: TailCause::Staged, bytes_max: 3 * size(10) }));
    assert_eq!(node.log.feed_statuses().remove(0).cause, Some(TailCause::Staged));
    assert_eq!(node.commit(tx, &keys([]), writes(2, b"")), Err(tail_full(3 * size(10))));
}

#[test]
fn settings_out_of_range_are_refused_and_change_nothing() {
    let mut node = Node::new(options(), tail_of(TAIL_BYTES_MAX));
    let mut large_consumer = FeedSettings::default();
    large_consumer.consumer.bytes = TAIL_BYTES_MAX + 1;
    for settings in [tail_of(0), tail_of(TAIL_BYTES_MAX + 1), large_consumer] {
        assert!(matches!(node.log.set_feed_settings(settings), Err(LimitsError::OutOfRange { .. })));
        assert_eq!(node.info().bytes_max, TAIL_BYTES_MAX);
    }
}

#[test]
fn staged_pieces_count_until_their_transaction_ends() {
    let ends: [fn(&mut Node, WritePointer); 5] = [
        |node, tx| _ = node.log.core().abort(tx),
        |node, tx| _ = node.log.core().invalidate(tx, InvalidCause::Asked),
        |node, tx| _ = node.log.core().commit(SequencerTime(0), tx, &keys([]), &mut Scratch::new()),
        |node, _| _ = node.log.reset().unwrap(),
        |node, _| (0..20).for_each(|_| node.pass_ms(10_000)),
    ];
    for end in ends {
        let mut node = Node::new(options(), tail_of(2 * size(10)));
        let tx = node.begin();
        for index in [0, 1, 0] {
            assert_eq!(node.ask(stage(tx, index, &[1; 10])), DONE);
        }
        node = node.crash();
        let full = FeedError::TailFull { cause: TailCause::Staged, bytes_max: 2 * size(10) };
        assert_eq!((node.write(b""), node.info().staged_bytes()), (Err(full), 2 * size(10)));
        end(&mut node, tx);
        node.publish();
        assert_eq!(node.info().bytes, 0);
        assert!(matches!(node.ask(stage(tx, 2, b"")), Err(FeedError::Commit(CommitError::NotInProgress { .. }))));
        assert!(node.write(&[0; 80]).is_ok());
    }
}

#[test]
fn commit_must_name_the_pieces_that_are_staged() {
    let mut node = Node::new(options(), FeedSettings::default());
    let tx = node.begin();
    let mismatch = |staged, named| FeedError::Pieces { tx, staged, named };
    assert_eq!(node.ask(stage(tx, 1, b"a")), Err(mismatch(0, 1)));
    assert_eq!(node.ask(stage(tx, 0, b"new")), DONE);
    for _ in ["as decided", "as replayed"] {
        let other = Err(FeedError::OtherPiece { tx, index: 0 });
        assert_eq!([node.ask(stage(tx, 0, b"old")), node.ask(stage(tx, 0, b"new"))], [other, DONE]);
        node = node.crash();
    }
    for named in [0, 2] {
        assert_eq!(node.commit(tx, &keys([]), writes(named, b"b")), Err(mismatch(1, named)));
    }
    node.ask(FeedRequest::Create { feed: FeedId(8), stores: Vec::new() }).unwrap();
    assert_eq!(node.commit(tx, &keys([]), FeedWrites { feed: FeedId(8), ..writes(1, b"b") }), Err(mismatch(1, 1)));
    assert_eq!(node.commit(tx, &keys([]), writes(1, b"b")), Ok(1));
    assert_eq!(contents(&node.follow(after(at(0))).unwrap()), [(1, &b"new"[..]), (1, b"b")]);
}

#[test]
fn removal_ends_transactions_with_staged_pieces() {
    let mut node = Node::new(options(), FeedSettings::default());
    let tx = node.begin();
    assert_eq!([node.ask(stage(tx, 0, b"new")), node.ask(FeedRequest::Remove(FEED))], [DONE, DONE]);
    node = node.crash();
    node.ask(create()).unwrap();
    let late = node.ask(stage(tx, 0, b"old"));
    let ended = CommitError::NotInProgress { tx, ended: Status::Invalid(InvalidCause::Asked) };
    assert_eq!(node.commit(tx, &keys([]), writes(1, b"b")), Err(ended.clone().into()));
    assert_eq!(late, Err(ended.into()));
}

#[test]
fn counts_and_sizes_over_their_limits_are_refused() {
    let mut node = Node::new(options(), FeedSettings::default());
    assert_eq!(node.write(&vec![0; PIECE_BYTES_MAX]), Ok(1));
    assert_eq!(limit_of(node.write(&vec![0; PIECE_BYTES_MAX + 1])), FeedLimit::PieceBytes);
    let tx = node.begin();
    (0..PIECES_MAX - 1).for_each(|index| _ = node.send(stage(tx, index, b"")));
    assert_eq!(limit_of(node.ask(stage(tx, PIECES_MAX - 1, b""))), FeedLimit::Pieces);
    assert_eq!(node.commit(tx, &keys([]), writes(PIECES_MAX - 1, b"")), Ok(2));

    (1..HOLDERS_MAX).for_each(|number| _ = node.send(hold(&number.to_string(), None, None)));
    assert_eq!(limit_of(node.ask(hold("more", None, None))), FeedLimit::Holders);
    let another = |id, stores| FeedRequest::Create { feed: FeedId(100 + id), stores: vec![name("store"); stores] };
    assert_eq!(limit_of(node.ask(another(0, HOLDERS_MAX + 1))), FeedLimit::Holders);
    (1..FEEDS_MAX as u64).for_each(|id| _ = node.send(another(id, 1)));
    assert_eq!(limit_of(node.ask(another(0, 1))), FeedLimit::Feeds);
    assert_eq!((node.log.feed_statuses().len(), node.info().holders.len()), (FEEDS_MAX, HOLDERS_MAX));
}

#[test]
fn smallest_groups_and_segments_take_what_fits_a_segment() {
    let mut options = options();
    (options.log.segment_bytes, options.log.group_bytes_max) = (seriatim_wal::SEGMENT_BYTES_MIN, 4096);
    let mut node = Node::new(options, FeedSettings::default());
    let Err(FeedError::OverLimit { what: FeedLimit::PieceBytes, max, .. }) = node.write(&[0; 64 << 10]) else {
        panic!("a piece as large as a segment was taken");
    };
    let (tx, largest) = (node.begin_as(&"l".repeat(LABEL_BYTES_MAX)), vec![1; max as usize]);
    assert_eq!(node.ask(stage(tx, 0, &largest)), DONE);
    assert_eq!(limit_of(node.commit(tx, &keys([1]), writes(1, &largest))), FeedLimit::PieceBytes);
    assert_eq!(node.commit(tx, &keys([]), writes(1, &largest)), Ok(1));
    let mut list = CommitList::default();
    for _ in 0..64 {
        list.push(node.begin(), (&keys([])).into());
        list.attach(&writes(0, &[2; 3_000]));
    }
    let due = node.decide_list(&mut list);
    node.publish();
    assert!(node.outcomes(due.answer).into_iter().eq((2..=65).map(Ok)));
    assert_eq!(node.crash().follow(after(at(0))).unwrap().pieces.len(), 66);
}

#[test]
fn full_disk_keeps_decided_entries_and_refuses_changes() {
    let mut options = options();
    options.log.segment_bytes = seriatim_wal::SEGMENT_BYTES_MIN;
    let mut node = Node::new(options, FeedSettings::default());
    node.disk.set_capacity_bytes(node.disk.used_bytes());
    let [open, all @ ..] = [(); 11].map(|()| node.begin());
    let decided = all.map(|tx| node.decide(tx, &keys([]), writes(0, &[1; 50_000])));
    node.publish();
    assert!(node.log.is_out_of_space() && !node.log.is_released(decided[9].ticket.unwrap()));
    for request in [stage(open, 0, b""), hold("consumer", None, None)] {
        assert_eq!(node.ask(request), Err(FeedError::Overloaded(Full::Disk)));
    }
    node.disk.set_capacity_bytes(u64::MAX);
    (0..100).for_each(|_| node.pass_ms(10));
    assert_eq!(node.crash().follow(after(at(0))).unwrap().pieces.len(), 10);
}
