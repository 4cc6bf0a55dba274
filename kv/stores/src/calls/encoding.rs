//! The bytes of the arguments and results of calls to a table server's stores.
//!
//! A number is a varint. Bytes, text and lists start with their length. A struct is its fields in order, and an enum
//! starts with the number of its variant.

use seriatim_core::feed::Timeline;
use seriatim_core::{CommitNumber, StoreName, WritePointer};
use seriatim_wire::tables::store_calls::{put_varint, take_varint};

use super::{Accepted, Confirmed, Description, NamedAddress, Offer, Operation, Space};
use crate::partitions::{
    Answer, Confirmation, Crowding, Header, LostRange, Order, Position, Put, Query, Reach, Read, Removal, Scanned,
    Step, Volume,
};
use crate::{Location, Page, PageLimits, Row, Version, Versions};

/// The bytes of a call or of an answer are not what this release writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the command and the table server do not understand each other: use the binary of the server's release")]
pub struct Unreadable;

/// A value that a call or an answer can contain.
pub trait Encode {
    fn encode_to(&self, out: &mut Vec<u8>);
}

/// A value that can be read from a call or an answer, from which it may borrow.
pub trait Decode<'a>: Sized {
    fn decode_from(input: &mut Input<'a>) -> Result<Self, Unreadable>;
}

/// The unread part of a call or an answer.
pub struct Input<'a>(pub &'a [u8]);

impl<'a> Input<'a> {
    pub fn take<T: Decode<'a>>(&mut self) -> Result<T, Unreadable> {
        T::decode_from(self)
    }

    /// Reads the last value, and fails if bytes are left.
    pub fn take_last<T: Decode<'a>>(&mut self) -> Result<T, Unreadable> {
        let value = self.take()?;
        if self.0.is_empty() { Ok(value) } else { Err(Unreadable) }
    }

    /// Reads the number of an enum's variant.
    pub fn variant(&mut self) -> Result<u64, Unreadable> {
        self.take()
    }
}

/// Appends the number of an enum's variant, and its fields.
pub(super) fn put_variant(out: &mut Vec<u8>, number: u64, fields: &[&dyn Encode]) {
    put_varint(out, number);
    fields.iter().for_each(|field| field.encode_to(out));
}

macro_rules! numbers {
    ($($number:ty),*) => {$(
        impl Encode for $number {
            fn encode_to(&self, out: &mut Vec<u8>) {
                put_varint(out, u64::try_from(*self).unwrap_or(u64::MAX));
            }
        }

        impl<'a> Decode<'a> for $number {
            fn decode_from(input: &mut Input<'a>) -> Result<Self, Unreadable> {
                let number = take_varint(&mut input.0).map_err(|_| Unreadable)?;
                Self::try_from(number).map_err(|_| Unreadable)
            }
        }
    )*};
}

macro_rules! wrapped_numbers {
    ($($wrapper:ident),*) => {$(
        impl Encode for $wrapper {
            fn encode_to(&self, out: &mut Vec<u8>) {
                self.0.encode_to(out);
            }
        }

        impl<'a> Decode<'a> for $wrapper {
            fn decode_from(input: &mut Input<'a>) -> Result<Self, Unreadable> {
                input.take().map($wrapper)
            }
        }
    )*};
}

/// For enums without fields. Each comes with the list of its variants, whose places are their numbers.
macro_rules! choices {
    ($($choice:ty = $all:expr;)*) => {$(
        impl Encode for $choice {
            fn encode_to(&self, out: &mut Vec<u8>) {
                $all.iter().position(|variant| variant == self).expect("all variants are listed").encode_to(out);
            }
        }

        impl<'a> Decode<'a> for $choice {
            fn decode_from(input: &mut Input<'a>) -> Result<Self, Unreadable> {
                $all.get(input.take::<usize>()?).copied().ok_or(Unreadable)
            }
        }
    )*};
}

/// For structs. A field that is missing from the list fails to compile.
macro_rules! structs {
    ($($name:ident $(<$life:lifetime>)? { $($field:ident),* })*) => {$(
        impl$(<$life>)? Encode for $name$(<$life>)? {
            fn encode_to(&self, out: &mut Vec<u8>) {
                $(self.$field.encode_to(out);)*
            }
        }

        impl<'input $(: $life, $life)?> Decode<'input> for $name$(<$life>)? {
            fn decode_from(input: &mut Input<'input>) -> Result<Self, Unreadable> {
                Ok($name { $($field: input.take()?),* })
            }
        }
    )*};
}

numbers!(u16, u32, u64, usize);
wrapped_numbers!(CommitNumber, Timeline, WritePointer);

choices! {
    bool = [false, true];
    Crowding = [Crowding::None, Crowding::Some, Crowding::Severe];
    Operation = Operation::ALL;
    Reach = [Reach::Only, Reach::Hidden, Reach::UpTo, Reach::Below];
}

structs! {
    Accepted { embedded, row_bytes_max }
    Answer { header, page }
    Confirmation { headers, replicas, confirmed }
    Confirmed { confirmation, why_unconfirmed }
    Description { row_bytes_max, location, syncs_slowly }
    Header { timeline, position, bound, undoing }
    LostRange { loss, first, last, has_newest_versions }
    NamedAddress { name, address }
    Offer { stores, is_volatile, is_dry_run }
    Page { rows, next }
    PageLimits { rows, versions }
    Position { csn, writes }
    Put<'a> { row, version, value }
    Read { partition, query }
    Removal<'a> { row, version, reach }
    Row { row, versions }
    Scanned { headers, page }
    Space { volume, crowding }
    Step<'a> { partition, timeline, from, to, puts, overwrites, removals, bound }
    Version { pointer, value }
    Versions { newest, more }
    Volume { total_bytes, free_bytes, compaction_bytes }
}

impl<T: Encode + ?Sized> Encode for &T {
    fn encode_to(&self, out: &mut Vec<u8>) {
        (**self).encode_to(out);
    }
}

impl Encode for () {
    fn encode_to(&self, _: &mut Vec<u8>) {}
}

impl<'a> Decode<'a> for () {
    fn decode_from(_: &mut Input<'a>) -> Result<Self, Unreadable> {
        Ok(())
    }
}

impl Encode for [u8] {
    fn encode_to(&self, out: &mut Vec<u8>) {
        self.len().encode_to(out);
        out.extend_from_slice(self);
    }
}

impl<'input: 'a, 'a> Decode<'input> for &'a [u8] {
    fn decode_from(input: &mut Input<'input>) -> Result<Self, Unreadable> {
        let length: usize = input.take()?;
        let (bytes, rest) = input.0.split_at_checked(length).ok_or(Unreadable)?;
        input.0 = rest;
        Ok(bytes)
    }
}

impl Encode for Vec<u8> {
    fn encode_to(&self, out: &mut Vec<u8>) {
        self.as_slice().encode_to(out);
    }
}

impl<'a> Decode<'a> for Vec<u8> {
    fn decode_from(input: &mut Input<'a>) -> Result<Self, Unreadable> {
        Ok(input.take::<&[u8]>()?.to_vec())
    }
}

impl Encode for str {
    fn encode_to(&self, out: &mut Vec<u8>) {
        self.as_bytes().encode_to(out);
    }
}

impl Encode for String {
    fn encode_to(&self, out: &mut Vec<u8>) {
        self.as_str().encode_to(out);
    }
}

impl<'a> Decode<'a> for String {
    fn decode_from(input: &mut Input<'a>) -> Result<Self, Unreadable> {
        String::from_utf8(input.take()?).map_err(|_| Unreadable)
    }
}

impl Encode for StoreName {
    fn encode_to(&self, out: &mut Vec<u8>) {
        self.as_str().encode_to(out);
    }
}

impl<'a> Decode<'a> for StoreName {
    fn decode_from(input: &mut Input<'a>) -> Result<Self, Unreadable> {
        StoreName::new(&input.take::<String>()?).map_err(|_| Unreadable)
    }
}

impl<T: Encode> Encode for [T] {
    fn encode_to(&self, out: &mut Vec<u8>) {
        self.len().encode_to(out);
        self.iter().for_each(|item| item.encode_to(out));
    }
}

impl<T: Encode> Encode for Vec<T> {
    fn encode_to(&self, out: &mut Vec<u8>) {
        self.as_slice().encode_to(out);
    }
}

impl<'a, T: Decode<'a>> Decode<'a> for Vec<T> {
    fn decode_from(input: &mut Input<'a>) -> Result<Self, Unreadable> {
        // The list grows with the items that are really there, so a wrong count reserves no memory.
        let count: usize = input.take()?;
        (0..count).map(|_| input.take::<T>()).collect()
    }
}

impl<T: Encode> Encode for Option<T> {
    fn encode_to(&self, out: &mut Vec<u8>) {
        match self {
            None => put_variant(out, 0, &[]),
            Some(value) => put_variant(out, 1, &[value]),
        }
    }
}

impl<'a, T: Decode<'a>> Decode<'a> for Option<T> {
    fn decode_from(input: &mut Input<'a>) -> Result<Self, Unreadable> {
        match input.variant()? {
            0 => Ok(None),
            1 => Ok(Some(input.take::<T>()?)),
            _ => Err(Unreadable),
        }
    }
}

impl<T: Encode, E: Encode> Encode for Result<T, E> {
    fn encode_to(&self, out: &mut Vec<u8>) {
        match self {
            Ok(value) => put_variant(out, 0, &[value]),
            Err(error) => put_variant(out, 1, &[error]),
        }
    }
}

impl<'a, T: Decode<'a>, E: Decode<'a>> Decode<'a> for Result<T, E> {
    fn decode_from(input: &mut Input<'a>) -> Result<Self, Unreadable> {
        match input.variant()? {
            0 => Ok(Ok(input.take::<T>()?)),
            1 => Ok(Err(input.take::<E>()?)),
            _ => Err(Unreadable),
        }
    }
}

impl Encode for Query {
    fn encode_to(&self, out: &mut Vec<u8>) {
        match self {
            Query::Header => put_variant(out, 0, &[]),
            Query::Row { row, at_most, limit } => put_variant(out, 1, &[row, at_most, limit]),
            Query::Range { start, end, at_most, limits, share } => {
                put_variant(out, 2, &[start, end, at_most, limits, share]);
            }
            Query::ReverseRange { start, end, at_most, limits, share } => {
                put_variant(out, 3, &[start, end, at_most, limits, share]);
            }
        }
    }
}

impl<'a> Decode<'a> for Query {
    fn decode_from(input: &mut Input<'a>) -> Result<Self, Unreadable> {
        match input.variant()? {
            0 => Ok(Query::Header),
            1 => Ok(Query::Row { row: input.take()?, at_most: input.take()?, limit: input.take()? }),
            2 => Ok(Query::Range {
                start: input.take()?,
                end: input.take()?,
                at_most: input.take()?,
                limits: input.take()?,
                share: input.take()?,
            }),
            3 => Ok(Query::ReverseRange {
                start: input.take()?,
                end: input.take()?,
                at_most: input.take()?,
                limits: input.take()?,
                share: input.take()?,
            }),
            _ => Err(Unreadable),
        }
    }
}

impl Encode for Order {
    fn encode_to(&self, out: &mut Vec<u8>) {
        (*self == Order::Descending).encode_to(out);
    }
}

impl<'a> Decode<'a> for Order {
    fn decode_from(input: &mut Input<'a>) -> Result<Self, Unreadable> {
        Ok(if input.take::<bool>()? { Order::Descending } else { Order::Ascending })
    }
}

impl Encode for Location {
    fn encode_to(&self, out: &mut Vec<u8>) {
        match self {
            Location::Unknown => put_variant(out, 0, &[]),
            Location::Memory { .. } => put_variant(out, 1, &[]),
            Location::At(place) => put_variant(out, 2, &[place]),
        }
    }
}

impl<'a> Decode<'a> for Location {
    fn decode_from(input: &mut Input<'a>) -> Result<Self, Unreadable> {
        match input.variant()? {
            0 => Ok(Location::Unknown),
            // The rows outlive the command. A `Db` that had the only handle would remove the database at its end.
            1 => Ok(Location::Memory { is_shared: true }),
            2 => Ok(Location::At(input.take()?)),
            _ => Err(Unreadable),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn encoded(value: &dyn Encode) -> Vec<u8> {
        let mut bytes = Vec::new();
        value.encode_to(&mut bytes);
        bytes
    }

    #[test]
    fn steps_round_trip_and_no_cut_passes() {
        let put = |value| Put { row: b"row", version: WritePointer::MAX, value };
        let steps = vec![Step {
            partition: 1023,
            timeline: Timeline(u64::MAX),
            from: Position::default(),
            to: Position { csn: CommitNumber(7), writes: 3 },
            puts: vec![put(None), put(Some(&[][..]))],
            overwrites: vec![put(Some(&b"value"[..]))],
            removals: vec![Removal { row: b"old", version: WritePointer(2), reach: Reach::Below }],
            bound: WritePointer(5),
        }];
        let bytes = encoded(&steps);
        assert_eq!(Input(&bytes).take_last::<Vec<Step<'_>>>(), Ok(steps));
        for length in 0..bytes.len() {
            assert_eq!(Input(&bytes[..length]).take_last::<Vec<Step<'_>>>(), Err(Unreadable));
        }
    }

    #[test]
    fn count_beyond_the_input_is_refused() {
        assert_eq!(Input(&encoded(&u64::MAX)).take_last::<Vec<Read>>(), Err(Unreadable));
    }

    #[test]
    fn every_operation_has_a_number() {
        for (number, operation) in Operation::ALL.into_iter().enumerate() {
            assert_eq!(operation as usize, number);
        }
        assert_eq!(Operation::ALL.last(), Some(&Operation::EndLoss));
    }
}
