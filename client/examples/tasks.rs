//! Measures many tasks over one connection. Each transaction writes one new key. Start `seriatim serve`, then
//! `cargo run --release -p seriatim-client --features tokio --example tasks -- ADDRESS TASKS SECONDS THREADS`.
//!
//! The defaults are `127.0.0.1:7600 1024 2 1`. It prints one line of JSON, whose CPU time is `null` except on Linux.

use std::time::{Duration, Instant};

use seriatim_client::{AsyncClient, AsyncTx, ClientOptions, Error};
use seriatim_core::ChangeSet;
use tokio::runtime::Builder;

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let argument = |position, default: &str| std::env::args().nth(position).unwrap_or_else(|| default.into());
    let address = argument(1, "127.0.0.1:7600");
    let tasks: u32 = argument(2, "1024").parse()?;
    let duration = Duration::try_from_secs_f64(argument(3, "2").parse()?)?;
    let threads: usize = argument(4, "1").parse()?;
    let runtime = match threads {
        0 => return Err("the runtime needs at least one thread".into()),
        1 => Builder::new_current_thread().enable_all().build()?,
        _ => Builder::new_multi_thread().worker_threads(threads).enable_all().build()?,
    };
    runtime.block_on(async {
        let client = AsyncClient::connect(&address, ClientOptions::default()).await?;
        let (started, cpu_before) = (Instant::now(), cpu_seconds());
        let spawn = |task| tokio::spawn(commit_until(client.clone(), task, started + duration));
        let mut transactions = 0;
        for task in Vec::from_iter((0..tasks).map(spawn)) {
            transactions += task.await??;
        }
        let tx_per_s = transactions as f64 / started.elapsed().as_secs_f64();
        let cpu_us_per_tx = match (cpu_before, cpu_seconds()) {
            (Some(before), Some(after)) if transactions > 0 => {
                format!("{:.2}", (after - before) * 1e6 / transactions as f64)
            }
            _ => "null".into(),
        };
        print!(r#"{{"tasks":{tasks},"threads":{threads},"transactions":{transactions},"#);
        println!(r#""tx_per_s":{tx_per_s:.0},"cpu_us_per_tx":{cpu_us_per_tx}}}"#);
        Ok(())
    })
}

/// Returns the number of transactions.
async fn commit_until(client: AsyncClient, task: u32, end: Instant) -> Result<u64, Error> {
    let mut committed = 0;
    while Instant::now() < end {
        let key = (u64::from(task) << 32 | committed).to_le_bytes();
        client.run(async |_: AsyncTx| Ok::<_, Error>(((), ChangeSet::of_writes([key.as_slice()])))).await?;
        committed += 1;
    }
    Ok(committed)
}

/// The user and system time of all threads of this process.
fn cpu_seconds() -> Option<f64> {
    const TICKS_PER_SECOND: f64 = 100.0;
    let stat = std::fs::read_to_string("/proc/self/stat").ok()?;
    // The program's name, in parentheses, may contain spaces.
    let user_and_system = stat.rsplit_once(')')?.1.split_whitespace().skip(11).take(2);
    user_and_system.map(|ticks| Some(ticks.parse::<f64>().ok()? / TICKS_PER_SECOND)).sum()
}
