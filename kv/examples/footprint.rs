//! Measures the startup time, disk space and memory of a new embedded database, and then its commit rate:
//! `cargo run --release -p seriatim-kv --example footprint`. `TMPDIR` selects the disk.
//!
//! Each step runs in a new process, so that its peak memory is its own.

use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};
use std::{env, fs, thread};

use seriatim_kv::Db;

type Result<T> = std::result::Result<T, Box<dyn std::error::Error>>;

const LOAD: Duration = Duration::from_secs(5);
const IDLE: Duration = Duration::from_secs(3);

fn main() -> Result<()> {
    if let [_, step, directory] = &env::args().collect::<Vec<_>>()[..] {
        return measure(step, directory.as_ref());
    }
    let root = tempfile::tempdir()?;
    for step in ["create", "reopen", "load", "reopen"] {
        if !Command::new(env::current_exe()?).arg(step).arg(root.path().join("db")).status()?.success() {
            return Err(format!("step {step} failed").into());
        }
    }
    Ok(())
}

fn measure(step: &str, directory: &Path) -> Result<()> {
    let started = Instant::now();
    let db = Db::open(directory)?;
    db.init_logged()?;
    let open = started.elapsed();
    let table = db.table("numbers");
    let commit = |number: u64| -> Result<Duration> {
        let started = Instant::now();
        db.run(|tx| tx.put(&table, &number.to_be_bytes(), b"value"))?;
        Ok(started.elapsed())
    };
    let first = commit(0)?;
    println!("{step}: open {open:.1?} + first commit {first:.1?} = {:.1?}", open + first);
    print_usage("after the commit", directory)?;
    if step == "create" {
        thread::sleep(IDLE);
        print_usage(&format!("{IDLE:?} later"), directory)?;
    } else if step == "load" {
        let started = Instant::now();
        let mut times = (1..).take_while(|_| started.elapsed() < LOAD).map(commit).collect::<Result<Vec<_>>>()?;
        times.sort_unstable();
        let [p50, p99, max] = [50, 99, 100].map(|percent| times[(times.len() - 1) * percent / 100]);
        println!("  {} commits in {LOAD:?}: p50 {p50:.0?}, p99 {p99:.0?}, max {max:.0?}", times.len());
        print_usage("after the load", directory)?;
    }
    let started = Instant::now();
    drop(db);
    println!("  close {:.1?}", started.elapsed());
    Ok(())
}

fn print_usage(when: &str, directory: &Path) -> Result<()> {
    let status = fs::read_to_string("/proc/self/status")?;
    let field = |name| status.lines().find_map(|line| line.strip_prefix(name)).map_or("unknown", str::trim);
    let bytes = allocated_bytes(directory);
    println!("  {when}: {bytes} bytes allocated, RSS {}, peak RSS {}", field("VmRSS:"), field("VmHWM:"));
    Ok(())
}

/// Counts like `du`, and skips files that are renamed meanwhile.
fn allocated_bytes(path: &Path) -> u64 {
    let children = fs::read_dir(path).into_iter().flatten().flatten();
    path.metadata().map_or(0, |file| file.blocks() * 512)
        + children.map(|child| allocated_bytes(&child.path())).sum::<u64>()
}
