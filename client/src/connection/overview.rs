//! An admin's request for the overview of a table server. It is sent once, because its caller asks again soon anyway.

use seriatim_wire::tables::store_calls::decode_answer;

use crate::connection::call::{Call, Done};
use crate::connection::call_retry::error_of;
use crate::connection::link::Link;
use crate::error::{Cause, Error};
use crate::util::clock::Deadline;

/// Returns the overview, which is JSON.
pub(crate) fn ask(link: &Link, deadline: Deadline) -> Result<Vec<u8>, Error> {
    match link.call(Call::Overview, deadline) {
        Ok(Done::Table(_, body)) => match decode_answer(&body) {
            Ok(answer) => answer.map(<[u8]>::to_vec).map_err(Error::Table),
            Err(malformed) => {
                let cause = Cause::Protocol(malformed.into());
                link.disconnect(cause.clone());
                Err(Error::Lost(cause))
            }
        },
        Ok(done) => Err(done.unexpected()),
        Err(failure) => Err(error_of(link, failure, deadline)),
    }
}
