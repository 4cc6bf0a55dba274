//! `seriatim bench report`: renders benchmark results as an HTML page.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::Args;
use serde::Deserialize;
use seriatim_files::secret::redact_serde;
use seriatim_files::{read_at_most, text};
use seriatim_perf::page::page;
use seriatim_perf::{Report, Sweep};

use seriatim_console::output::{Outcome, note};

/// Size limit for a file of runs: 64 MiB.
const BYTES_MAX: u64 = 64 << 20;

/// Render results as a self-contained HTML page
///
/// The charts show latency against throughput, percentiles, and the effect of open and invalid transactions.
#[derive(Args)]
pub struct ReportArgs {
    /// Output of `bench tx`, `begin`, `tso` or `sweep` with -o json; "-" is standard input
    #[arg(value_name = "RUN.json", required = true)]
    runs: Vec<PathBuf>,
    /// HTML file to write
    #[arg(long, value_name = "FILE")]
    html: PathBuf,
}

/// Runs the command.
pub fn run(args: &ReportArgs) -> Outcome {
    let mut runs = Vec::new();
    for file in &args.runs {
        let text = read(file).map_err(|error| format!("read {}: {error}", file.display()))?;
        let found = reports(&text).map_err(|error| redact_serde(&error.to_string()).unwrap_or(error.to_string()));
        runs.extend(found.map_err(|why| format!("{} holds no run: {why}", file.display()))?);
    }
    let page = page(&runs)?;
    fs::write(&args.html, page).map_err(|error| format!("write {}: {error}", args.html.display()))?;
    note!("wrote {} with {} runs", args.html.display(), runs.len());
    Ok(ExitCode::SUCCESS)
}

fn read(file: &Path) -> io::Result<String> {
    let bytes = match file.as_os_str() == "-" {
        true => read_at_most(io::stdin(), BYTES_MAX)?,
        false => read_at_most(File::open(file)?, BYTES_MAX)?,
    };
    text::decode(&bytes)
}

/// Parses a sequence of JSON values, each a run or a sweep.
fn reports(text: &str) -> Result<Vec<Report>, serde_json::Error> {
    let mut runs = Vec::new();
    for value in serde_json::Deserializer::from_str(text).into_iter::<serde_json::Value>() {
        let value = value?;
        if !value.is_object() {
            return Err(serde::de::Error::custom("expected a JSON object"));
        }
        match value.get("runs") {
            Some(_) => runs.extend(Sweep::deserialize(value)?.runs),
            None => runs.push(Report::deserialize(value)?),
        }
    }
    Ok(runs)
}
