//! Who sees names at an admin port.
//!
//! Reading the port needs no token, but only an admin sees a label, or the name of a table, a key, a consumer or a
//! token. Others get `null` in their place. An admin's request comes from loopback, because tokens would travel
//! unencrypted otherwise. If the server has tokens, the request also carries an admin token.

use hyper::body::Incoming;
use hyper::{Request, StatusCode};
use seriatim_wire::Role;

use super::http::{bearer_token, is_local};
use super::internal_client::Refused;
use super::status::Names;
use crate::transport::tokens::Authenticator;

/// Whether the sender of a request may see names.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Access {
    Admin,
    NeedsToken,
    NeedsLoopback,
}

impl Access {
    /// `tokens` are the server's, and `role` is the least that sees names.
    pub fn of(request: &Request<Incoming>, tokens: Option<&Authenticator>, role: Role) -> Access {
        if !is_local(request) {
            return Access::NeedsLoopback;
        }
        let Some(tokens) = tokens else {
            // A proxy on this machine connects from loopback on behalf of others.
            let is_forwarded =
                ["forwarded", "x-forwarded-for"].iter().any(|name| request.headers().contains_key(*name));
            return if is_forwarded { Access::NeedsLoopback } else { Access::Admin };
        };
        let credentials = bearer_token(request).and_then(|token| tokens.admit(token.as_bytes()));
        if credentials.is_some_and(|known| known.role >= role) { Access::Admin } else { Access::NeedsToken }
    }

    pub fn name(self) -> &'static str {
        match self {
            Access::Admin => "admin",
            Access::NeedsToken => "needs_token",
            Access::NeedsLoopback => "needs_loopback",
        }
    }

    pub fn names(self) -> Names {
        if self == Access::Admin { Names::Shown } else { Names::Hidden }
    }

    pub fn require_admin(self) -> Result<(), Refused> {
        let (status, why) = match self {
            Access::Admin => return Ok(()),
            Access::NeedsToken => {
                (StatusCode::UNAUTHORIZED, "this needs an admin token: send the header `authorization: Bearer TOKEN`")
            }
            Access::NeedsLoopback => (
                StatusCode::FORBIDDEN,
                "this is only for admins on the server's own machine: forward the port, or use `seriatim top --addr` or \
                 `seriatim tx invalidate --addr` with the table server's address",
            ),
        };
        Err(Refused(status, why.to_owned()))
    }
}
