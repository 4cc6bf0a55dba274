//! The admin port of a server that does not serve yet, such as a member that waits for its cluster.
//!
//! The process is healthy, so a supervisor must not restart it. Every other request fails, and says what the server
//! is waiting for.

use hyper::body::Incoming;
use hyper::{Request, StatusCode};

use super::http::{Reply, Routes, text};

pub(super) struct Starting {
    pub obstacle: Box<dyn Fn() -> String + Send + Sync>,
}

impl Routes for Starting {
    async fn answer(&self, request: Request<Incoming>) -> Reply {
        match request.uri().path() {
            "/healthz" => text(StatusCode::OK, "ok\n"),
            _ => text(StatusCode::SERVICE_UNAVAILABLE, (self.obstacle)() + "\n"),
        }
    }
}
