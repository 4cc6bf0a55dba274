//! Downloads of an image of the published state, page by page.
//!
//! Encoding a large state takes tens of milliseconds, so a thread does it, and the first page waits for that.

use std::thread::JoinHandle;
use std::time::Duration;

use seriatim_core::Full;
use seriatim_engine::Now;
use seriatim_wal::Storage;
use seriatim_wire::{IMAGE_PAGE_BYTES_MAX, ImagePage, ImageRequest, reply};

use super::{RequestHandler, overloaded};
use crate::transport::connection::Connection;
use crate::transport::network::ConnectionId;

/// At most 4 images are kept for download; a further request is refused as overloaded.
const IMAGES_MAX: usize = 4;
/// How long an image is kept without being read: 60 s.
const IMAGE_IDLE_MAX: Duration = Duration::from_secs(60);
/// Transactions in a state from which a thread encodes it.
const LARGE_STATE: u64 = 1 << 15;
/// Interval at which that thread is checked.
const CHECK_EVERY: Duration = Duration::from_millis(1);

/// An image that is being encoded or read.
pub(super) struct HeldImage {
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

impl<S: Storage> RequestHandler<S> {
    pub(super) fn image(&mut self, connection: &mut Connection, id: u64, request: &ImageRequest, now: Now) {
        if let Some(at) = self.images.iter().position(|held| held.reader == Some(connection.id)) {
            let held = &mut self.images[at];
            if held.encoding.is_some() {
                return overloaded(connection, id, Full::Images);
            }
            let continues = held.number == request.number;
            if !continues || !held.write_page(&mut connection.output, id, request.offset, now) {
                self.images.swap_remove(at);
            }
            if continues {
                return;
            }
        }
        if self.images.len() == IMAGES_MAX {
            return overloaded(connection, id, Full::Images);
        }
        self.last_image += 1;
        let (number, reader) = (self.last_image, Some(connection.id));
        let mut held = HeldImage { number, reader, encoding: None, file: Vec::new(), read_at: now.monotonic };
        let state = self.group_commit.published();
        if state.invalid().len() + (state.outcomes_len() + state.open_len()) as u64 >= LARGE_STATE {
            let thread = std::thread::Builder::new().name("image".to_owned()).spawn(self.group_commit.image_builder());
            held.encoding = thread.ok().map(|thread| (thread, id));
        }
        if held.encoding.is_some() {
            connection.waiting += 1;
        } else {
            held.file = self.group_commit.image_file();
            if !held.write_page(&mut connection.output, id, 0, now) {
                return;
            }
        }
        self.images.push(held);
    }

    /// Delivers the first pages of the images that have been encoded.
    pub(super) fn release_images(
        &mut self,
        now: Now,
        deliver: &mut impl FnMut(ConnectionId, &mut dyn FnMut(&mut Vec<u8>)),
    ) {
        self.images.retain_mut(|held| {
            let Some((thread, id)) = held.encoding.take_if(|(thread, _)| thread.is_finished()) else { return true };
            held.file = thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic));
            let mut has_more = false;
            if let Some(reader) = held.reader {
                deliver(reader, &mut |output| has_more = held.write_page(output, id, 0, now));
            }
            has_more
        });
    }

    /// Time until [`Self::release_images`] is due.
    pub fn images_due_in(&self) -> Option<Duration> {
        self.images.iter().any(|held| held.encoding.is_some()).then_some(CHECK_EVERY)
    }

    pub(super) fn drop_idle_images(&mut self, now: Now) {
        self.images
            .retain(|held| held.encoding.is_some() || now.monotonic.saturating_sub(held.read_at) < IMAGE_IDLE_MAX);
    }

    /// An image that is being encoded keeps its place, which limits the threads.
    pub(super) fn cancel_image(&mut self, connection: &mut Connection) {
        self.images.retain_mut(|held| {
            if held.reader.take_if(|reader| *reader == connection.id).is_none() {
                return true;
            }
            connection.waiting -= usize::from(held.encoding.is_some());
            held.encoding.is_some()
        });
    }
}
