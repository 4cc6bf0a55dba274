//! A map that chooses its keys, and stores its values in a vector.
//!
//! A new value takes the slot that was freed last, which is still in the processor's cache. A key has the slot's index in
//! its low half and the slot's number of uses in its high half, so an old key finds nothing.

#[derive(Debug)]
struct Slot<T> {
    key: u64,
    value: Option<T>,
}

#[derive(Debug)]
pub(crate) struct Slots<T> {
    slots: Vec<Slot<T>>,
    /// The next key of each free slot.
    free: Vec<u64>,
    len: usize,
}

impl<T> Default for Slots<T> {
    fn default() -> Slots<T> {
        Slots { slots: Vec::new(), free: Vec::new(), len: 0 }
    }
}

const ONE_USE: u64 = 1 << 32;

fn index_of(key: u64) -> usize {
    (key % ONE_USE) as usize
}

impl<T> Slots<T> {
    pub fn len(&self) -> usize {
        self.len
    }

    /// Returns a key that was never used before.
    pub fn insert(&mut self, value: T) -> u64 {
        let key = self.free.pop().unwrap_or(self.slots.len() as u64);
        let slot = Slot { key, value: Some(value) };
        match self.slots.get_mut(index_of(key)) {
            Some(free) => *free = slot,
            None => self.slots.push(slot),
        }
        self.len += 1;
        key
    }

    pub fn get_mut(&mut self, key: u64) -> Option<&mut T> {
        self.slot(key)?.value.as_mut()
    }

    pub fn remove(&mut self, key: u64) -> Option<T> {
        let value = self.slot(key)?.value.take()?;
        // A slot whose keys are used up stays empty.
        self.free.extend(key.checked_add(ONE_USE));
        self.len -= 1;
        Some(value)
    }

    pub fn values_mut(&mut self) -> impl Iterator<Item = &mut T> {
        self.slots.iter_mut().filter_map(|slot| slot.value.as_mut())
    }

    fn slot(&mut self, key: u64) -> Option<&mut Slot<T>> {
        self.slots.get_mut(index_of(key)).filter(|slot| slot.key == key)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn old_key_does_not_find_the_next_value_of_its_slot() {
        let mut slots = Slots::default();
        let (old, other) = (slots.insert('a'), slots.insert('b'));
        assert_eq!(slots.remove(old), Some('a'));
        let new = slots.insert('c');
        assert_eq!(index_of(new), index_of(old));
        assert_eq!([old, other, new].map(|key| slots.get_mut(key).copied()), [None, Some('b'), Some('c')]);
        assert_eq!((slots.remove(old), slots.len()), (None, 2));
    }
}
