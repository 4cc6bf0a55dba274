//! Downloads of an image of the published state, page by page.
//!
//! Encoding a large state takes tens of milliseconds, so a thread does it, and the first page waits for that.

use std::thread::JoinHandle;
use std::time::Duration;

use seriatim_core::Full;
use seriatim_engine::Now;
use seriatim_engine::driver::GroupCommit;
use seriatim_wal::Storage;
use seriatim_wire::{IMAGE_PAGE_BYTES_MAX, ImagePage, ImageRequest, reply};

use super::Origin;
use crate::transport::connection::Connection;
use crate::transport::network::ConnectionId;

/// At most 4 images are kept for download; a further request is refused as overloaded.
const IMAGES_MAX: usize = 4;
/// How long an image is kept without being read: 60 s.
const IMAGE_IDLE_MAX: Duration = Duration::from_secs(60);
/// Transactions in a state from which a thread encodes it.
const LARGE_STATE: u64 = 1 << 15;
/// The same for the tails of its feeds: 4 MiB.
const LARGE_TAILS_BYTES: u64 = 4 << 20;
/// Interval at which that thread is checked.
const CHECK_EVERY: Duration = Duration::from_millis(1);

/// An image that is being encoded or read.
struct HeldImage {
    number: u64,
    /// `None` if it has left while the image was being encoded.
    reader: Option<ConnectionId>,
    /// The thread that encodes it, and the request that waits for the first page.
    encoding: Option<(JoinHandle<Vec<u8>>, u64)>,
    file: Vec<u8>,
    read_at: Duration,
}

impl HeldImage {
    /// Writes a page. Returns false if it was the last one.
    fn write_page(&mut self, output: &mut Vec<u8>, id: u64, offset: u64, now: Now) -> bool {
        self.read_at = now.monotonic;
        let total = self.file.len();
        let start = usize::try_from(offset).unwrap_or(total).min(total);
        let end = (start + IMAGE_PAGE_BYTES_MAX).min(total);
        reply::image(output, id, ImagePage { number: self.number, total: total as u64, bytes: &self.file[start..end] });
        end < total
    }
}

/// The downloads under way.
#[derive(Default)]
pub(super) struct Images(Vec<HeldImage>);

impl Images {
    /// Sends the next page of a download, or starts one with the number after `last_number`.
    pub fn read<S: Storage>(
        &mut self,
        origin: Origin<'_>,
        request: &ImageRequest,
        last_number: &mut u64,
        log: &GroupCommit<S>,
        now: Now,
    ) {
        let (connection, id) = (&mut *origin.connection, origin.id);
        if let Some(at) = self.0.iter().position(|held| held.reader == Some(connection.id)) {
            let held = &mut self.0[at];
            if held.encoding.is_some() {
                return origin.overloaded(Full::Images);
            }
            let continues = held.number == request.number;
            if !continues || !held.write_page(&mut connection.output, id, request.offset, now) {
                self.0.swap_remove(at);
            }
            if continues {
                return;
            }
        }
        if self.0.len() == IMAGES_MAX {
            return origin.overloaded(Full::Images);
        }
        *last_number += 1;
        let (number, reader) = (*last_number, Some(connection.id));
        let mut held = HeldImage { number, reader, encoding: None, file: Vec::new(), read_at: now.monotonic };
        let state = log.published();
        let transactions = state.invalid().len() + (state.outcomes_len() + state.open_len()) as u64;
        if transactions >= LARGE_STATE || state.feeds().size() >= LARGE_TAILS_BYTES {
            let thread = std::thread::Builder::new().name("image".to_owned()).spawn(log.image_builder());
            held.encoding = thread.ok().map(|thread| (thread, id));
        }
        if held.encoding.is_some() {
            connection.waiting += 1;
        } else {
            held.file = log.image_builder()();
            if !held.write_page(&mut connection.output, id, 0, now) {
                return;
            }
        }
        self.0.push(held);
    }

    /// Delivers the first pages of the images that have been encoded.
    pub fn release(&mut self, now: Now, deliver: &mut impl FnMut(ConnectionId, &mut dyn FnMut(&mut Vec<u8>))) {
        self.0.retain_mut(|held| {
            let Some((thread, id)) = held.encoding.take_if(|(thread, _)| thread.is_finished()) else { return true };
            held.file = thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic));
            let mut has_more = false;
            if let Some(reader) = held.reader {
                deliver(reader, &mut |output| has_more = held.write_page(output, id, 0, now));
            }
            has_more
        });
    }

    /// Time until [`Self::release`] is due.
    pub fn due_in(&self) -> Option<Duration> {
        self.0.iter().any(|held| held.encoding.is_some()).then_some(CHECK_EVERY)
    }

    pub fn drop_idle(&mut self, now: Now) {
        self.0.retain(|held| held.encoding.is_some() || now.monotonic.saturating_sub(held.read_at) < IMAGE_IDLE_MAX);
    }

    /// An image that is being encoded keeps its place, which limits the threads.
    pub fn cancel(&mut self, connection: &mut Connection) {
        self.0.retain_mut(|held| {
            if held.reader.take_if(|reader| *reader == connection.id).is_none() {
                return true;
            }
            connection.waiting -= usize::from(held.encoding.is_some());
            held.encoding.is_some()
        });
    }
}
