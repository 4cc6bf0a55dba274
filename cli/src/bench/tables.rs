//! `seriatim bench tables`: tables through the Go client, beside Valkey and PostgreSQL alone.
//!
//! The load comes from Go programs that have to be built from the source, so the measurement is the Python runner in `perf`,
//! with the cells of `perf/cells/tables.py`. This file defines the flags, and hands them over as one argument in JSON.

use std::env;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use clap::{Args, ValueEnum, value_parser};
use serde::Serialize;
use serde_json::{Value, json};
use seriatim_console::output::{Format, Outcome, OutputArgs};
use seriatim_generator::args::seconds;

const SCRIPT: &str = "perf/clients/tables.py";

/// Measure tables through the Go client, in turn with Valkey and PostgreSQL alone; exit code 3 if a balance is wrong
///
/// The command starts its own servers, and prints their process IDs. It needs a checkout of the source, Python 3, Go,
/// PostgreSQL, and Valkey or Redis 7.2. Work that a side defers is charged to it, and never runs in another's turn.
#[derive(Args)]
pub struct TablesArgs {
    /// In place of the cells, measure transfers without a pause on the default server and on PostgreSQL: from 64
    /// callers, and at 1 000 a second. The defaults are then 5 000 000 rows and 3 rounds of 600 s, which take two hours
    #[arg(long, conflicts_with_all = ["cells", "setups", "callers", "finish_each_turn"])]
    sustained: bool,
    /// What to measure [default: all but the reverse scans]
    #[arg(long, value_enum, value_name = "CELL,...", value_delimiter = ',')]
    cells: Vec<Cell>,
    /// Where the table server keeps its rows [default: all]
    #[arg(long, value_enum, value_name = "SETUP,...", value_delimiter = ',')]
    setups: Vec<Setup>,
    /// Number of goroutines, each making one call at a time
    #[arg(long, value_name = "N,...", value_delimiter = ',', default_value = "64,1")]
    #[arg(value_parser = value_parser!(u16).range(1..=1024))]
    callers: Vec<u16>,
    /// Number of rows in the large table, each of 400 bytes. The targets apply only to the default
    #[arg(long, value_name = "N", default_value_t = 500_000, value_parser = value_parser!(u32).range(1000..))]
    #[arg(default_value_if("sustained", "true", "5000000"))]
    rows: u32,
    /// Number of rounds, in each of which every side has one turn
    #[arg(long, value_name = "N", default_value_t = 7, value_parser = value_parser!(u16).range(1..))]
    #[arg(default_value_if("sustained", "true", "3"))]
    rounds: u16,
    /// Seconds of load in each turn
    #[arg(long, value_name = "S", default_value = "0.3", value_parser = seconds)]
    #[arg(default_value_if("sustained", "true", "600"))]
    secs: Duration,
    /// The program to measure [default: this one]
    #[arg(long, value_name = "FILE")]
    seriatim: Option<PathBuf>,
    /// An earlier program, which is measured in the same rounds
    #[arg(long, value_name = "FILE")]
    before: Option<PathBuf>,
    /// Leave out the stores alone, and so the ratios and the targets
    #[arg(long)]
    no_baseline: bool,
    /// Wait for all deferred work after each turn, not only after the last round. This is slow, and checks the method
    #[arg(long)]
    finish_each_turn: bool,
    /// The checkout of the source
    #[arg(long, value_name = "DIR", default_value = ".")]
    source: PathBuf,
    /// Where the servers keep their files, on the disk to be measured [default: target in the checkout]
    #[arg(long, value_name = "DIR")]
    dir: Option<PathBuf>,
    #[command(flatten)]
    output: OutputArgs,
}

#[derive(Clone, Copy, ValueEnum, Serialize)]
#[serde(rename_all = "kebab-case")]
enum Cell {
    /// Read one row of the large table
    Get,
    /// Overwrite one row of the large table
    Put,
    /// Read two rows of the large table, and write both
    Transfer,
    /// Read 50 consecutive rows of the large table
    Scan,
    /// A get on a table of 10 000 rows
    CachedGet,
    /// A put on that table
    CachedPut,
    /// A transfer on that table
    CachedTransfer,
    /// A scan on that table, after each row was overwritten 20 times
    OverwrittenScan,
    /// The cell `scan` in descending order
    ReverseScan,
    /// The cell `overwritten-scan` in descending order
    OverwrittenReverseScan,
    /// 1 024 pipelined transfers on the embedded setup, beside WATCH and MULTI on 64 connections
    Depth,
    /// The example in the README of the Python client, on the embedded setup
    Readme,
}

#[derive(Clone, Copy, ValueEnum, Serialize)]
#[serde(rename_all = "kebab-case")]
enum Setup {
    /// In its own directory. The baseline is PostgreSQL
    Embedded,
    /// In Valkey, with a separate sequencer
    Valkey,
    /// In PostgreSQL, with a separate sequencer
    Postgres,
}

/// Replaces this process with the script, which then gets the signals and sets the exit code.
pub fn run(args: &TablesArgs) -> Outcome {
    let script = args.source.join(SCRIPT);
    if !script.is_file() {
        let source = args.source.display();
        return Err(
            format!("{source} is no checkout of the source, since it lacks {SCRIPT}: name one with --source").into()
        );
    }
    let seriatim = match &args.seriatim {
        Some(program) => program.clone(),
        None => env::current_exe()?,
    };
    let directory = args.dir.clone().unwrap_or_else(|| args.source.join("target"));
    let settings = json!({
        "cells": args.cells,
        "setups": args.setups,
        "callers": args.callers,
        "rows": args.rows,
        "rounds": args.rounds,
        "secs": args.secs.as_secs_f64(),
        "seriatim": json_of(&seriatim)?,
        "before": args.before.as_deref().map(json_of).transpose()?,
        "no_baseline": args.no_baseline,
        "finish_each_turn": args.finish_each_turn,
        "sustained": args.sustained,
        "dir": json_of(&directory)?,
        "as_json": args.output.format == Format::Json,
    });
    let error = Command::new("python3").arg(script).arg(settings.to_string()).exec();
    Err(format!("cannot start python3, which runs the measurement: {error}").into())
}

/// Returns an error for a path that is not UTF-8, at which `json!` would panic.
fn json_of(path: &Path) -> serde_json::Result<Value> {
    serde_json::to_value(path)
}
