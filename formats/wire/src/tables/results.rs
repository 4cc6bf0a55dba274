//! What the bodies of all replies have in common: a value or a failure, and items up to the end.

use super::failure::Failure;
use crate::bytes::Reader;
use crate::error::DecodeError;

pub(super) fn put_result<T>(body: &mut Vec<u8>, result: &Result<T, Failure>, put: impl FnOnce(&mut Vec<u8>, &T)) {
    match result {
        Ok(value) => {
            body.push(0);
            put(body, value);
        }
        Err(failure) => failure.put(body),
    }
}

pub(super) fn take_result<'a, T>(
    mut reader: Reader<'a>,
    take: impl FnOnce(&mut Reader<'a>) -> Result<T, DecodeError>,
) -> Result<Result<T, Failure>, DecodeError> {
    match reader.u8()? {
        0 => take(&mut reader).and_then(|value| reader.finish().map(|()| Ok(value))),
        kind => Failure::take(kind, reader).map(Err),
    }
}

pub(super) fn take_all<'a, T>(
    reader: &mut Reader<'a>,
    take: impl Fn(&mut Reader<'a>) -> Result<T, DecodeError>,
) -> Result<Vec<T>, DecodeError> {
    take_some(reader, false, u64::MAX, take)
}

/// Up to `max` items. Without one that is needed, a client would ask for ever.
pub(super) fn take_some<'a, T>(
    reader: &mut Reader<'a>,
    needs_one: bool,
    max: u64,
    take: impl Fn(&mut Reader<'a>) -> Result<T, DecodeError>,
) -> Result<Vec<T>, DecodeError> {
    (0..max).map_while(|at| (!reader.is_empty() || needs_one && at == 0).then(|| take(reader))).collect()
}
