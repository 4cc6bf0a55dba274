//! The counters of table `t` without a `Db`: transactions that stay open side by side, and the reader of release fbb9ef8.

use seriatim_kv::core::{BeginOptions, ChangeSet, CommitNumber, POINTERS_PER_MS, Snapshot, WritePointer};
use seriatim_kv::{Coordinator, PageLimits, Store, Table};

const TOTAL: u8 = 0;
const ADD: u8 = 1;

fn row(kind: u8, key: u8) -> Vec<u8> {
    [&[b't', 0, kind, key][..], if key == 0 { &[0xff] } else { &[] }, &[0, 1]].concat()
}

fn row_beside(key: u8, pointer: WritePointer, kind: u8) -> Vec<u8> {
    [&row(4, key)[..], &(!pointer.0).to_be_bytes(), &[kind]].concat()
}

pub fn begin(sequencer: &impl Coordinator) -> WritePointer {
    sequencer.begin(BeginOptions::default()).unwrap().tx
}

/// Writes the add of an open transaction.
pub fn write_add(store: &impl Store, tx: WritePointer, key: u8, amount: i64) {
    store.put(&row_beside(key, tx, ADD), tx, Some(&amount.to_be_bytes())).unwrap();
}

/// Commits that add, or invalidates the transaction after a conflict.
pub fn commit_add(sequencer: &impl Coordinator, tx: WritePointer, key: u8) -> Option<CommitNumber> {
    let mut changes = ChangeSet::default();
    changes.add(Table::new("t").change_id(&[key]).unwrap());
    sequencer.commit(tx, changes).inspect_err(|_| _ = sequencer.invalidate(tx).unwrap()).ok()
}

/// Reads a counter and leaves a total by the rules of release fbb9ef8. Nothing else may run meanwhile.
pub fn read_as_earlier_release(store: &impl Store, snapshot: &Snapshot, key: u8) -> i64 {
    let words = |bytes: &[u8]| bytes.as_chunks().0.iter().map(|word| u64::from_be_bytes(*word)).collect::<Vec<_>>();
    let plain = store.versions(&row(1, key), snapshot.read_pointer, usize::MAX).unwrap().newest;
    let plain = plain.into_iter().find(|version| snapshot.is_visible(version.pointer));
    let (base, mut value) =
        plain.map_or((WritePointer(0), 0), |it| (it.pointer, words(&it.value.unwrap()).pop().unwrap_or(0)));
    let (start, end) = (row_beside(key, snapshot.read_pointer, TOTAL), row_beside(key, base, TOTAL));
    let page = store.scan(&start, &end, snapshot.read_pointer, PageLimits { rows: usize::MAX, versions: 1 }).unwrap();
    let (mut adds, mut late, mut uses_totals, mut older) = (Vec::new(), None::<Vec<u64>>, true, 0);
    for found in page.rows.iter().filter(|found| snapshot.is_visible(found.versions.newest[0].pointer)) {
        let (pointer, bytes) = (found.versions.newest[0].pointer.0, found.versions.newest[0].value.as_ref().unwrap());
        match (found.row.last(), &words(bytes)[..]) {
            (Some(&ADD), [amount]) if late.as_ref().is_none_or(|late| late.contains(&pointer)) => {
                adds.push((pointer, *amount));
            }
            (Some(&TOTAL), [total, _, csn, stragglers @ ..])
                if uses_totals && bytes.len().is_multiple_of(8) && *csn <= snapshot.csn.0 =>
            {
                let ended: Vec<_> =
                    stragglers.iter().copied().filter(|at| snapshot.is_visible(WritePointer(*at))).collect();
                if ended.iter().all(|at| *at > base.0) {
                    (value, late, older) = (*total, Some(ended), pointer);
                }
                uses_totals = false;
            }
            _ => {}
        }
    }
    let value = adds.iter().fold(value, |value, add| value.wrapping_add(add.1));

    let mut open = snapshot.in_progress.iter().filter(|pointer| *pointer >= base).map(|pointer| pointer.0).peekable();
    let is_old = |pointer: &u64| pointer + 100 * POINTERS_PER_MS < snapshot.read_pointer.0;
    let stragglers: Vec<_> = std::iter::from_fn(|| open.next_if(is_old)).take(16).collect();
    let end = open.next().unwrap_or(u64::MAX);
    let (included, above): (Vec<_>, Vec<_>) = adds.into_iter().partition(|add| add.0 < end);
    if included.len() >= 32 {
        let pointer = WritePointer(included[0].0);
        assert!(pointer.0 > older, "its new total would include the adds up to the older one");
        let total = above.iter().fold(value, |value, add| value.wrapping_sub(add.1));
        let words = [total, snapshot.id.boot, snapshot.csn.0]
            .into_iter()
            .chain(stragglers.into_iter().filter(|at| *at < pointer.0));
        let bytes: Vec<u8> = words.flat_map(u64::to_be_bytes).collect();
        store.put(&row_beside(key, pointer, TOTAL), pointer, Some(&bytes)).unwrap();
    }
    value.cast_signed()
}
