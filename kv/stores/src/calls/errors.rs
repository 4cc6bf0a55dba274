//! The bytes of a store's error. The command that receives the error acts on it as the server would: it keeps its
//! variant, and each cause that callers recognise by its type. Any other cause arrives as its message.

use std::collections::BTreeSet;
use std::sync::Mutex;

use seriatim_core::text::with_causes;

use super::encoding::{Decode, Encode, Input, Unreadable, put_variant};
use crate::BoxError;
use crate::StoreError;
use crate::lock;
use crate::partitions::{LostRange, OldFormat, Unconfirmable};

/// The store's name is left out, because the command adds it itself.
impl Encode for StoreError {
    fn encode_to(&self, out: &mut Vec<u8>) {
        match self {
            StoreError::Refused { action, source, .. } => put_variant(out, 0, &[action, &Cause(source)]),
            StoreError::Doubtful { action, source, .. } => put_variant(out, 1, &[action, &Cause(source)]),
            StoreError::Corrupt { what, bytes } => put_variant(out, 2, &[what, bytes]),
        }
    }
}

impl<'a> Decode<'a> for StoreError {
    fn decode_from(input: &mut Input<'a>) -> Result<Self, Unreadable> {
        let variant = input.variant()?;
        let words = interned(input.take()?);
        match variant {
            0 => Ok(StoreError::refused(words, take_cause(input)?)),
            1 => Ok(StoreError::doubtful(words, take_cause(input)?)),
            2 => Ok(StoreError::Corrupt { what: words, bytes: input.take()? }),
            _ => Err(Unreadable),
        }
    }
}

struct Cause<'a>(&'a BoxError);

impl Encode for Cause<'_> {
    fn encode_to(&self, out: &mut Vec<u8>) {
        let cause = self.0;
        if cause.is::<OldFormat>() {
            put_variant(out, 1, &[]);
        } else if let Some(Unconfirmable(why)) = cause.downcast_ref::<Unconfirmable>() {
            put_variant(out, 2, &[why]);
        } else if let Some(range) = cause.downcast_ref::<LostRange>() {
            put_variant(out, 3, &[range]);
        } else {
            put_variant(out, 0, &[&with_causes(cause.as_ref())]);
        }
    }
}

fn take_cause(input: &mut Input<'_>) -> Result<BoxError, Unreadable> {
    match input.variant()? {
        0 => Ok(input.take::<String>()?.into()),
        1 => Ok(OldFormat.into()),
        2 => Ok(Unconfirmable(input.take()?).into()),
        3 => Ok(input.take::<LostRange>()?.into()),
        _ => Err(Unreadable),
    }
}

/// The same words, for the life of the process, as the fields of a [`StoreError`] need them. A server has only a few
/// dozen such texts, and each is kept once.
fn interned(words: String) -> &'static str {
    static ALL: Mutex<BTreeSet<&'static str>> = Mutex::new(BTreeSet::new());
    let mut all = lock(&ALL);
    if let Some(known) = all.get(words.as_str()).copied() {
        return known;
    }
    let kept: &'static str = words.leak();
    all.insert(kept);
    kept
}

#[cfg(test)]
mod tests {
    use seriatim_core::StoreName;

    use super::*;

    fn sent(error: &StoreError) -> StoreError {
        let mut bytes = Vec::new();
        error.encode_to(&mut bytes);
        Input(&bytes).take_last().unwrap()
    }

    #[test]
    fn errors_keep_their_variant_cause_and_message() {
        let name = StoreName::new("bern").unwrap();
        assert!(sent(&OldFormat::refusal("read").in_store(&name)).is_old_format());
        for error in [
            OldFormat::refusal("read"),
            StoreError::doubtful("apply a step", "it timed out"),
            StoreError::refused("confirm", Unconfirmable("grant a right".to_owned())),
            StoreError::Corrupt { what: "header", bytes: vec![0, 255] },
        ] {
            assert_eq!(sent(&error).to_string(), error.to_string());
            assert_eq!(sent(&error).is_definite(), error.is_definite());
        }
    }
}
