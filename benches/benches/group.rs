//! CPU cost of a log group without the disk: appending records, header, digest, checksums, and reading the records.

use criterion::{BenchmarkId, Criterion, Throughput, criterion_group, criterion_main};
use seriatim_wal::{Log, MemoryStorage, Options, Stamp};

/// Bytes of a record: about those of a commit of four IDs.
const RECORD_BYTES: usize = 36;

fn group(c: &mut Criterion) {
    let mut benches = c.benchmark_group("group");
    for records in [1, 64, 4096] {
        let (mut log, _) = Log::open(MemoryStorage::new(), Options::default()).expect("an in-memory log opens");
        let record = [0x5a; RECORD_BYTES];
        let mut stamp = Stamp::default();
        benches.throughput(Throughput::Bytes((records * RECORD_BYTES) as u64));
        benches.bench_function(BenchmarkId::new("by records", records), |b| {
            b.iter(|| {
                for _ in 0..records {
                    log.append(1, &record).expect("it fits");
                }
                stamp.commits += 1;
                log.submit(&stamp).expect("nothing is in flight");
                let group = log.poll().expect("memory does not fail").expect("in-memory writes finish at once");
                let read: usize = group.records().map(|record| record.payload.len()).sum();
                assert_eq!(read, records * RECORD_BYTES);
                // Save an image as a server does, so that old segments are freed.
                if stamp.commits % 256 == 0 {
                    let covers = log.durable();
                    let _ = log.save_image(covers, Box::new(|out| out.write_all(b"state")));
                }
            })
        });
    }
    benches.finish();
}

criterion_group!(benches, group);
criterion_main!(benches);
