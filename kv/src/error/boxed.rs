//! The type of causes that come from stores, sequencers and user code.

/// A boxed error of any type that can be sent to other threads and shared between them.
pub type BoxError = Box<dyn std::error::Error + Send + Sync + 'static>;
