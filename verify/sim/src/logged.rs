//! The parts of a logged database's simulation that need no world: its parameters, tables, stores and injected bugs.

pub(crate) mod bugs;
pub(crate) mod history_knobs;
pub(crate) mod knobs;
pub(crate) mod partition;
pub(crate) mod replicated;
pub(crate) mod tables;
pub(crate) mod work;
