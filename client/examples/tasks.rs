//! A thousand tasks over one connection. Start `seriatim serve`, then
//! `cargo run --release -p seriatim-client --features tokio --example tasks -- 127.0.0.1:7600`.

use std::time::Instant;

use seriatim_client::{AsyncClient, AsyncTx, ClientOptions, Error};
use seriatim_core::ChangeSet;

const TASKS: u32 = 1000;
const EACH: u32 = 100;

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let address = std::env::args().nth(1).unwrap_or_else(|| "127.0.0.1:7600".into());
    tokio::runtime::Runtime::new()?.block_on(async {
        let client = AsyncClient::connect(&address, ClientOptions::default()).await?;
        let started = Instant::now();
        let tasks: Vec<_> = (0..TASKS).map(|task| tokio::spawn(work(client.clone(), task))).collect();
        for task in tasks {
            task.await??;
        }
        let per_second = f64::from(TASKS * EACH) / started.elapsed().as_secs_f64();
        println!("{TASKS} tasks committed {EACH} transactions each: {per_second:.0} a second");
        Ok(())
    })
}

async fn work(client: AsyncClient, task: u32) -> Result<(), Error> {
    for round in 0..EACH {
        client
            .run(async |_: AsyncTx| {
                let key = [task.to_le_bytes(), round.to_le_bytes()].concat();
                Ok::<_, Error>(((), ChangeSet::of_writes([key.as_slice()])))
            })
            .await?;
    }
    Ok(())
}
