//! The interface to a system that runs TPC-C, and the terminals that make it a side of the rounds.

use std::cell::Cell;

use seriatim_kv::BoxError;

use super::conditions::{Effect, broken_conditions};
use super::input::{Input, KINDS, Scale};
use super::schema::{Row, Table, populate};
use crate::calls::Calls;
use crate::rounds::{Caller, Cpu, Side};
use seriatim_check::error::{CheckError, asking};
use seriatim_check::harness::run::Run;

/// Runs a transaction with its retries, and adds each attempt to the second argument. A new order that is rolled back has no effect.
pub type Terminal<'a> = Box<dyn Fn(&Input, &mut u32) -> Result<Effect, BoxError> + Send + 'a>;

pub trait System {
    fn setup(&self) -> String;

    fn insert(&self, rows: &[Row]) -> Result<(), BoxError>;

    /// Called once, after the last [`System::insert`].
    fn finish_loading(&self, run: &Run) -> Result<(), CheckError>;

    fn terminal(&self) -> Result<Terminal<'_>, CheckError>;

    /// Passes the key and the numbers of each row to `visit`, in any order.
    fn scan(&self, table: &Table, visit: &mut dyn FnMut(&[i64])) -> Result<(), BoxError>;

    /// As [`Side::cpu`].
    fn cpu(&self) -> Result<Cpu<f64>, CheckError>;

    /// As [`Side::settle`].
    fn settle(&self, run: &Run) -> Result<(), CheckError>;
}

pub struct Terminals<'a> {
    pub system: &'a dyn System,
    pub calls: [Calls; KINDS.len()],
    scale: Scale,
    count: Cell<i64>,
}

impl<'a> Terminals<'a> {
    pub fn load(run: &Run, system: &'a dyn System, scale: Scale) -> Result<Terminals<'a>, CheckError> {
        let loaded = populate(scale, run.seed, &|rows| {
            run.check_interrupted()?;
            system.insert(rows)
        });
        run.check_interrupted()?;
        loaded.map_err(asking("load the tables"))?;
        system.finish_loading(run)?;
        // Otherwise the kernel would write the loaded files during the rounds.
        let directory = std::fs::File::open(&run.directory).map_err(asking("open the run's directory"))?;
        rustix::fs::syncfs(directory).map_err(asking("sync the loaded files"))?;
        Ok(Terminals { system, calls: Default::default(), scale, count: Cell::new(0) })
    }
}

impl Side<Effect> for Terminals<'_> {
    fn caller(&self) -> Result<Caller<'_, Effect>, CheckError> {
        let (terminal, number) = (self.system.terminal()?, self.count.replace(self.count.get() + 1));
        let (scale, calls) = (self.scale, &self.calls);
        Ok(Box::new(move |random| {
            let input = scale.draw(random, number);
            calls[input.kind()].make(|attempts| terminal(&input, attempts))
        }))
    }

    fn cpu(&self) -> Result<Cpu<f64>, CheckError> {
        self.system.cpu()
    }

    fn has_long_pauses(&self) -> bool {
        true
    }

    fn end_warmup(&self) {
        for calls in &self.calls {
            calls.end_warmup();
        }
    }

    fn settle(&self, run: &Run) -> Result<(), CheckError> {
        self.system.settle(run)
    }

    fn differences(&self, effect: &Effect) -> Result<Vec<String>, CheckError> {
        let scan = |table: &Table, visit: &mut dyn FnMut(&[i64])| self.system.scan(table, visit);
        broken_conditions(&scan, self.scale, effect).map_err(asking("verify the tables"))
    }
}
