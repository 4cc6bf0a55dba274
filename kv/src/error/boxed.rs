//! The type of causes that come from stores, sequencers and user code.

/// Any error that may cross threads.
pub type BoxError = Box<dyn std::error::Error + Send + Sync + 'static>;
