//! The send queue for one member: ordered messages, and at most one long message that is sent in pieces.

use std::collections::VecDeque;

use super::frame::{self, Kind, PIECE_BYTES, WHOLE_BYTES_MAX};

/// Maximum queued bytes, not counting the long message: 64 MiB.
pub(super) const WAITING_BYTES_MAX: usize = 64 << 20;
/// Maximum message size: 2 GiB.
pub(super) const MESSAGE_BYTES_MAX: usize = 2 << 30;
// With the longest labels, tails take half as much again in an image. The rest is for batches and transactions.
const _: () = assert!(seriatim_core::feed::TAILS_BYTES_MAX / 2 * 3 + (512 << 20) <= MESSAGE_BYTES_MAX as u64);
/// Memory overhead charged per queued message.
const MESSAGE_COST: usize = 64;
/// Approximate size up to which messages are combined in one write: 128 KiB.
const TOGETHER_BYTES: usize = 128 << 10;

/// The queue. Each new connection starts with an empty one.
#[derive(Default)]
pub(super) struct Outbox {
    messages: VecDeque<Vec<u8>>,
    /// Size of `messages`, including overhead.
    waiting: usize,
    /// The long message, and the number of its bytes already sent.
    long: Option<(Vec<u8>, usize)>,
}

impl Outbox {
    /// Queues a message. If the queue is full, drops it and returns false.
    pub fn put(&mut self, message: Vec<u8>) -> bool {
        if message.len() > WHOLE_BYTES_MAX {
            let has_capacity = self.long.is_none() && message.len() <= MESSAGE_BYTES_MAX;
            if has_capacity {
                self.long = Some((message, 0));
            }
            return has_capacity;
        }
        let cost = message.len() + MESSAGE_COST;
        let has_capacity = self.waiting + cost <= WAITING_BYTES_MAX;
        if has_capacity {
            self.waiting += cost;
            self.messages.push_back(message);
        }
        has_capacity
    }

    /// Frames some ordinary messages and then one piece of the long message, so that neither starves the other.
    pub fn fill(&mut self, out: &mut Vec<u8>) {
        while out.len() < TOGETHER_BYTES
            && let Some(message) = self.messages.pop_front()
        {
            self.waiting -= message.len() + MESSAGE_COST;
            frame::put(out, Kind::Whole, &message);
        }
        assert!(self.waiting == 0 || !self.messages.is_empty(), "an empty queue must have all its capacity");
        if let Some((message, sent)) = &mut self.long {
            let rest = &message[*sent..];
            if rest.len() > PIECE_BYTES {
                frame::put(out, Kind::Piece, &rest[..PIECE_BYTES]);
                *sent += PIECE_BYTES;
            } else {
                frame::put(out, Kind::Last, rest);
                self.long = None;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn kinds(mut bytes: &[u8]) -> Vec<(Kind, usize)> {
        let mut kinds = Vec::new();
        while let Some(frame) = frame::first(bytes).unwrap() {
            kinds.push((frame.kind, frame.payload.len()));
            bytes = &bytes[frame.len()..];
        }
        kinds
    }

    #[test]
    fn short_messages_overtake_a_long_one_between_its_pieces() {
        let mut outbox = Outbox::default();
        assert!(outbox.put(vec![1; WHOLE_BYTES_MAX + 1]));
        let mut out = Vec::new();
        outbox.fill(&mut out);
        assert_eq!(kinds(&out), [(Kind::Piece, PIECE_BYTES)]);
        assert!(outbox.put(vec![2; 10]));
        out.clear();
        outbox.fill(&mut out);
        assert_eq!(kinds(&out), [(Kind::Whole, 10), (Kind::Piece, PIECE_BYTES)]);
        assert!(!outbox.put(vec![3; WHOLE_BYTES_MAX + 1]), "one long one at a time");
    }

    #[test]
    fn queue_of_empty_messages_is_bounded() {
        let mut outbox = Outbox::default();
        let mut count = 0;
        while outbox.put(Vec::new()) {
            count += 1;
        }
        assert_eq!(count, WAITING_BYTES_MAX / MESSAGE_COST);
        outbox.fill(&mut Vec::new());
        assert!(outbox.put(Vec::new()), "sending frees capacity");
    }
}
