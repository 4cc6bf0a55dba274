//! The methods of Tephra's service. None was ever renamed or removed, so one list serves all client versions.

macro_rules! methods {
    ($($variant:ident = $name:literal,)*) => {
        /// A method of the service.
        #[derive(Clone, Copy, PartialEq, Eq, Debug)]
        pub enum Method {
            $(#[doc = concat!("`", $name, "`")] $variant,)*
        }

        impl Method {
            /// Every method, in the order of the variants.
            pub const ALL: [Method; 21] = [$(Method::$variant),*];

            /// The name on the wire.
            pub fn name(self) -> &'static str {
                match self {
                    $(Method::$variant => $name,)*
                }
            }
        }
    };
}

methods! {
    StartLong = "startLong",
    StartShort = "startShort",
    StartShortTimeout = "startShortTimeout",
    StartShortWithTimeout = "startShortWithTimeout",
    StartLongClientId = "startLongClientId",
    StartShortClientId = "startShortClientId",
    StartShortWithClientIdAndTimeOut = "startShortWithClientIdAndTimeOut",
    CanCommitTx = "canCommitTx",
    CanCommitOrThrow = "canCommitOrThrow",
    CommitTx = "commitTx",
    CommitOrThrow = "commitOrThrow",
    AbortTx = "abortTx",
    InvalidateTx = "invalidateTx",
    Checkpoint = "checkpoint",
    GetSnapshot = "getSnapshot",
    Status = "status",
    ResetState = "resetState",
    TruncateInvalidTx = "truncateInvalidTx",
    TruncateInvalidTxBefore = "truncateInvalidTxBefore",
    InvalidTxSize = "invalidTxSize",
    PruneNow = "pruneNow",
}

impl Method {
    pub(crate) fn named(name: &[u8]) -> Option<Method> {
        Method::ALL.into_iter().find(|method| method.name().as_bytes() == name)
    }
}
