//! One suite of cases over every store.

mod cleaning;
#[cfg(all(feature = "client", feature = "embedded"))]
mod contexts;
#[cfg(all(feature = "fjall", feature = "embedded"))]
mod directories;
mod endings;
mod isolation;
#[cfg(all(feature = "client", feature = "embedded"))]
mod messages;
mod model;
#[cfg(feature = "embedded")]
mod recorded;
#[cfg(all(feature = "client", feature = "embedded"))]
mod sequencers;
#[cfg(all(feature = "postgres", feature = "redis"))]
mod servers;
#[cfg(all(feature = "client", feature = "embedded"))]
mod skew;
mod stress;
mod support;
