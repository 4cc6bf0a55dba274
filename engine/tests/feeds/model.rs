//! Random requests, many of them decided before earlier ones are published, against a model that keeps every entry.

use std::collections::BTreeMap;

use fastrand::Rng;

use super::*;

const TAIL_BYTES_MAX: u64 = 200_000;
const LIMITS: HolderLimits = HolderLimits { age_ms: 1_000, bytes: 50_000 };

type Pieces = Vec<Vec<u8>>;

/// The feed, once all decisions are published.
#[derive(Clone, PartialEq, Default)]
struct Model {
    entries: BTreeMap<u64, Pieces>,
    staged: BTreeMap<WritePointer, Pieces>,
    start: u64,
    store: u64,
    /// What it has released; `Some(None)` if it was dropped.
    consumer: Option<Option<u64>>,
}

fn size_of_pieces(pieces: &Pieces) -> u64 {
    pieces.iter().map(|piece| size(piece.len())).sum()
}

impl Model {
    fn size_after(&self, csn: u64) -> u64 {
        self.entries.range(csn + 1..).map(|(_, pieces)| size_of_pieces(pieces)).sum()
    }

    fn staged_size(&self) -> u64 {
        self.staged.values().map(size_of_pieces).sum()
    }

    fn used(&self) -> u64 {
        self.size_after(self.store) + self.staged_size()
    }

    fn add(&mut self, csn: u64, pieces: Pieces) {
        self.entries.insert(csn, pieces);
        if let Some(released) = self.consumer.flatten()
            && let Some(largest) = self.entries.range(released + 1..).map(|(_, pieces)| size_of_pieces(pieces)).max()
            && self.size_after(released) - largest > LIMITS.bytes
        {
            self.consumer = Some(None);
        }
        self.trim();
    }

    fn trim(&mut self) {
        let released = self.store.min(self.consumer.flatten().unwrap_or(u64::MAX));
        self.start = self.entries.range(..=released).next_back().map_or(0, |(csn, _)| *csn).max(self.start);
    }

    /// Answers a release or a hold.
    fn change(&mut self, request: &FeedRequest) -> Reply {
        match (request, self.consumer) {
            (FeedRequest::Release(Release { holder, to, .. }), _) if *holder == name("store") => {
                self.store = self.store.max(to.csn.0);
            }
            (FeedRequest::Release(Release { to, .. }), Some(Some(released))) => {
                self.consumer = Some(Some(released.max(to.csn.0)));
            }
            (FeedRequest::Release(_), Some(None)) => {
                return Err(FeedError::Dropped { holder: name("consumer"), start: at(self.start) });
            }
            (FeedRequest::Release(_), None) => return Err(FeedError::UnknownHolder(name("consumer"))),
            (FeedRequest::Hold { .. }, Some(Some(released))) => return Ok(FeedReply::Held(at(released))),
            (FeedRequest::Hold { from: Some(from), .. }, _) if from.csn.0 >= self.start => {
                self.consumer = Some(Some(from.csn.0));
                return Ok(FeedReply::Held(*from));
            }
            _ => return Err(FeedError::BeforeTail { start: at(self.start) }),
        }
        Ok(FeedReply::Done)
    }
}

struct Run {
    node: Node,
    random: Rng,
    /// `None` while the feed is removed.
    decided: Option<Model>,
    published: Option<Model>,
    unanswered: Vec<(Due<FeedAnswer>, Reply)>,
    /// Nothing was decided since the last publish.
    is_quiet: bool,
}

impl Run {
    fn bytes(&mut self) -> Vec<u8> {
        let len_max = if self.random.u8(..8) == 0 { 70_000 } else { 3_000 };
        vec![self.random.u8(..); self.random.usize(..len_max)]
    }

    fn commit_list(&mut self) {
        let (mut list, mut all) = (CommitList::default(), Vec::new());
        for _ in 0..self.random.usize(1..8) {
            let staged = self.decided.iter().flat_map(|model| model.staged.iter()).next();
            let (tx, staged) = match staged.filter(|_| all.is_empty()) {
                Some((tx, pieces)) => (*tx, pieces.len() as u32),
                None => (self.node.begin(), 0),
            };
            let bytes = (staged > 0 || self.random.u8(..5) > 0).then(|| self.bytes());
            list.push(tx, (&keys([])).into());
            bytes.iter().for_each(|bytes| list.attach(&writes(staged, bytes)));
            all.push((tx, bytes));
        }
        let answers = self.node.decide_list(&mut list).answer;
        for ((tx, bytes), outcome) in all.into_iter().zip(self.node.outcomes(answers)) {
            match (bytes, &mut self.decided, outcome) {
                (None, _, Ok(_)) => continue,
                (Some(bytes), Some(model), Ok(csn)) => {
                    let mut pieces = model.staged.remove(&tx).unwrap_or_default();
                    pieces.push(bytes);
                    model.add(csn, pieces);
                    assert!(model.used() <= TAIL_BYTES_MAX);
                    continue;
                }
                (Some(bytes), Some(model), Err(FeedError::TailFull { .. } | FeedError::OverLimit { .. })) => {
                    assert!(!self.is_quiet || model.used() + size(bytes.len()) > TAIL_BYTES_MAX, "space is lost");
                    self.is_quiet &= model.staged.remove(&tx).is_none();
                }
                (Some(_), None, Err(FeedError::UnknownFeed(_))) => {}
                (_, _, outcome) => panic!("{outcome:?}"),
            }
            let _ = self.node.log.core().abort(tx);
        }
    }

    fn stage(&mut self) {
        let (new, bytes) = (self.node.begin(), self.bytes());
        let Some(model) = &mut self.decided else { return };
        let (tx, index) = model.staged.first_key_value().map_or((new, 0), |(tx, pieces)| (*tx, pieces.len()));
        if let FeedAnswer::Known(Ok(_)) = self.node.send(stage(tx, index as u32, &bytes)).answer {
            model.staged.entry(tx).or_default().push(bytes);
            assert!(model.used() <= TAIL_BYTES_MAX);
        }
    }

    fn change_holder(&mut self) {
        let position = at(self.node.log.published().csn().0.saturating_sub(self.random.u64(..10)));
        let request = match self.random.u8(..4) {
            0 => hold("consumer", Some(position), Some(LIMITS)),
            1 => release("consumer", position),
            _ => release("store", position),
        };
        let due = self.node.send(request.clone());
        // An answer that waits for nothing precedes the unpublished commits, and has no effect.
        let mut published = self.published.clone();
        let model = if due.ticket.is_some() { &mut self.decided } else { &mut published };
        let expected = model.as_mut().map_or(Err(FeedError::UnknownFeed(FEED)), |model| {
            let reply = model.change(&request);
            model.trim();
            reply
        });
        assert!(published == self.published);
        self.unanswered.push((due, expected));
        self.is_quiet = false;
    }

    fn create_or_remove(&mut self) {
        let _ = self.node.send(if self.decided.is_some() { FeedRequest::Remove(FEED) } else { create() });
        self.decided = self.decided.is_none().then(Model::default);
    }

    fn publish_and_compare(&mut self) {
        self.node.publish();
        (self.published, self.is_quiet) = (self.decided.clone(), true);
        for (due, expected) in std::mem::take(&mut self.unanswered) {
            assert_eq!(self.node.answer(due), expected);
        }
        let image = self.node.log.published().save_image();
        assert!(Published::load_image(&image, 1024).unwrap().save_image() == image);
        let Some(model) = &self.published else { return assert_eq!(self.node.log.feed_statuses(), []) };
        let status = self.node.log.feed_statuses().remove(0);
        let bytes = model.size_after(model.start) + model.staged_size();
        assert_eq!((status.info.start.0, status.info.bytes, status.used_bytes), (model.start, bytes, model.used()));
        let from = self.random.u64(model.start..=self.node.log.published().csn().0);
        let (mut follow, mut read) = (after(at(from)), BTreeMap::<u64, Pieces>::new());
        follow.bytes_max = self.random.u32(..20_000);
        while let page = self.node.follow(follow).unwrap()
            && let Some(last) = page.pieces.last()
        {
            (follow.after, follow.skip) = (Some(at(page.complete_to.0)), (last.index + 1) % last.count);
            page.pieces.into_iter().for_each(|piece| read.entry(piece.csn.0).or_default().push(piece.bytes));
        }
        assert!(read.iter().eq(model.entries.range(from + 1..)), "after {from}");
    }
}

#[test]
fn random_requests_and_crashes_match_the_model() {
    for seed in 0..20 {
        let (node, model) = (Node::new(options(), tail_of(TAIL_BYTES_MAX)), Some(Model::default()));
        let (random, unanswered) = (Rng::with_seed(seed), Vec::new());
        let mut run = Run { node, random, decided: model.clone(), published: model, unanswered, is_quiet: true };
        for _ in 0..300 {
            match run.random.u8(..100) {
                0 => run.create_or_remove(),
                1..30 if run.decided.is_none() => run.create_or_remove(),
                1..3 => {
                    (run.node, run.decided) = (run.node.crash(), run.published.clone());
                    run.unanswered.clear();
                    run.publish_and_compare();
                }
                3..6 => run.node.save_image(),
                6..25 => run.publish_and_compare(),
                25..35 => run.stage(),
                35..60 => run.change_holder(),
                _ => run.commit_list(),
            }
        }
    }
}
