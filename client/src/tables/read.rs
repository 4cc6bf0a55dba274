//! Reads that are described first and made later, so that several of them share one request.

use std::fmt;
use std::vec::IntoIter;

use seriatim_wire::tables::PartResult;

use crate::connection::table_calls::other_reply;
use crate::tables::query::Part;
use crate::tables::scan::Entry;
use crate::tables::selection::Selection;

/// Some entries of a range, and the place at which the range goes on.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Page {
    /// The entries, in the selection's order.
    pub entries: Vec<Entry>,
    /// The cursor of the next page, or `None` after the last page. It has only characters that are safe in a URL, and
    /// stays valid in later transactions and in other processes.
    pub cursor: Option<String>,
}

/// A read with a result of the type `T`, which [`View::read`](crate::tables::View::read) makes together with others.
#[must_use = "nothing is read until this is passed to `read`"]
pub struct Read<T> {
    part: Part,
    convert: Box<dyn Fn(PartResult) -> T + Send + Sync>,
}

impl<T: 'static> Read<T> {
    /// `convert` returns `None` for the result of another kind of part.
    fn new(part: Part, convert: fn(PartResult) -> Option<T>) -> Read<T> {
        Read { part, convert: Box::new(move |result| convert(result).unwrap_or_else(|| other_reply())) }
    }

    /// The same read, with its result passed through `convert`.
    pub fn map<U>(self, convert: impl Fn(T) -> U + Send + Sync + 'static) -> Read<U> {
        Read { part: self.part, convert: Box::new(move |result| convert((self.convert)(result))) }
    }
}

fn owned(keys: &[impl AsRef<[u8]>]) -> Vec<Vec<u8>> {
    keys.iter().map(|key| key.as_ref().to_vec()).collect()
}

fn page_of(result: PartResult) -> Option<Page> {
    let PartResult::Entries(entries, cursor) = result else { return None };
    let entries = entries.into_iter().map(|(key, value)| Entry { key, value }).collect();
    Some(Page { entries, cursor: Some(cursor).filter(|cursor| !cursor.is_empty()) })
}

fn count_of(result: PartResult) -> Option<u64> {
    if let PartResult::Count(count, _) = result { Some(count) } else { None }
}

impl Read<Option<Vec<u8>>> {
    /// The value of a key, or `None` if it is absent.
    pub fn get(table: &str, key: impl AsRef<[u8]>) -> Self {
        Read::get_many(table, &[key]).map(|mut values| values.remove(0))
    }
}

impl Read<Vec<Option<Vec<u8>>>> {
    /// The values of several keys, in their order.
    pub fn get_many(table: &str, keys: &[impl AsRef<[u8]>]) -> Self {
        let values_of = |result| if let PartResult::Values(values) = result { Some(values) } else { None };
        Read::new(Part::Values { table: table.to_owned(), keys: owned(keys) }, values_of)
    }
}

impl Read<i64> {
    /// The number of a counter; 0 if it is absent.
    pub fn counter(table: &str, key: impl AsRef<[u8]>) -> Self {
        Read::counters(table, &[key]).map(|numbers| numbers[0])
    }
}

impl Read<Vec<i64>> {
    /// The numbers of several counters, in their order.
    pub fn counters(table: &str, keys: &[impl AsRef<[u8]>]) -> Self {
        let numbers_of = |result| if let PartResult::Counters(numbers) = result { Some(numbers) } else { None };
        Read::new(Part::Counters { table: table.to_owned(), keys: owned(keys) }, numbers_of)
    }
}

impl Read<Vec<Entry>> {
    /// All selected entries.
    pub fn scan(selection: &Selection) -> Self {
        Read::new(Part::Entries(selection.clone()), page_of).map(|page| page.entries)
    }
}

impl Read<Page> {
    /// As [`View::page`](crate::tables::View::page).
    pub fn page(selection: &Selection, cursor: Option<&str>) -> Self {
        Read::new(Part::Page(selection.clone(), cursor.unwrap_or_default().to_owned()), page_of)
    }
}

impl Read<Vec<Vec<u8>>> {
    /// The selected keys, without their values.
    pub fn keys(selection: &Selection) -> Self {
        let keys_of = |result| if let PartResult::Keys(keys, _) = result { Some(keys) } else { None };
        Read::new(Part::Keys(selection.clone()), keys_of)
    }
}

impl Read<u64> {
    /// The number of selected keys.
    pub fn count(selection: &Selection) -> Self {
        Read::new(Part::Size(selection.clone()), count_of)
    }

    /// Deletes the selected keys, and counts them. It is private, because a snapshot must not get it.
    pub(super) fn delete(selection: &Selection) -> Self {
        Read::new(Part::Delete(selection.clone()), count_of)
    }
}

impl<T> fmt::Debug for Read<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Read").field(&self.part).finish()
    }
}

/// One [`Read`], a tuple of up to 8, or a `Vec` of any number. Tuples and vectors may be nested.
pub trait Reads {
    /// The results, in the same shape.
    type Output;

    #[doc(hidden)]
    fn list<'r>(&'r self, parts: &mut Vec<&'r Part>);

    /// Takes one result for each part that `list` has added.
    #[doc(hidden)]
    fn convert(&self, results: &mut IntoIter<PartResult>) -> Self::Output;
}

impl<T> Reads for Read<T> {
    type Output = T;

    fn list<'r>(&'r self, parts: &mut Vec<&'r Part>) {
        parts.push(&self.part);
    }

    fn convert(&self, results: &mut IntoIter<PartResult>) -> T {
        (self.convert)(results.next().expect("a query has a result for each part"))
    }
}

impl<R: Reads> Reads for &R {
    type Output = R::Output;

    fn list<'r>(&'r self, parts: &mut Vec<&'r Part>) {
        R::list(self, parts);
    }

    fn convert(&self, results: &mut IntoIter<PartResult>) -> R::Output {
        R::convert(self, results)
    }
}

impl<R: Reads> Reads for Vec<R> {
    type Output = Vec<R::Output>;

    fn list<'r>(&'r self, parts: &mut Vec<&'r Part>) {
        for read in self {
            read.list(parts);
        }
    }

    fn convert(&self, results: &mut IntoIter<PartResult>) -> Self::Output {
        self.iter().map(|read| read.convert(results)).collect()
    }
}

macro_rules! tuple_of_reads {
    ($($type:ident $index:tt),+) => {
        impl<$($type: Reads),+> Reads for ($($type,)+) {
            type Output = ($($type::Output,)+);

            fn list<'r>(&'r self, parts: &mut Vec<&'r Part>) {
                $(self.$index.list(parts);)+
            }

            fn convert(&self, results: &mut IntoIter<PartResult>) -> Self::Output {
                ($(self.$index.convert(results),)+)
            }
        }
    };
}

tuple_of_reads!(A 0);
tuple_of_reads!(A 0, B 1);
tuple_of_reads!(A 0, B 1, C 2);
tuple_of_reads!(A 0, B 1, C 2, D 3);
tuple_of_reads!(A 0, B 1, C 2, D 3, E 4);
tuple_of_reads!(A 0, B 1, C 2, D 3, E 4, F 5);
tuple_of_reads!(A 0, B 1, C 2, D 3, E 4, F 5, G 6);
tuple_of_reads!(A 0, B 1, C 2, D 3, E 4, F 5, G 6, H 7);
