//! The JSON replies of an admin port, and the checks of its one request that changes state.

use std::fmt::Write;

use hyper::body::Incoming;
use hyper::{Method, Request, StatusCode};
use serde_json::{Value, json};
use seriatim_core::WritePointer;
use seriatim_core::text::needs_escape;

use super::http::{Reply, only, text, typed};
use super::internal_client::Refused;

/// Header required on requests that change state.
const CSRF_HEADER: &str = "x-seriatim";

/// A value on one line, which is safe to print on a terminal. JSON itself only demands escapes for the first 32
/// characters, and leaves other controls as they are.
pub(super) fn json_text(value: &Value) -> String {
    let mut escaped = String::new();
    // Compact JSON has such characters only inside its strings.
    for character in value.to_string().chars() {
        if !needs_escape(character) {
            escaped.push(character);
            continue;
        }
        for unit in character.encode_utf16(&mut [0; 2]) {
            write!(escaped, "\\u{unit:04x}").expect("writing to a String cannot fail");
        }
    }
    escaped
}

pub(super) fn json_or_error(value: Result<Value, Refused>) -> Reply {
    let (status, value) = match value {
        Ok(value) => (StatusCode::OK, value),
        Err(Refused(status, why)) => (status, json!({ "error": why })),
    };
    let mut reply = typed("application/json", json_text(&value) + "\n");
    *reply.status_mut() = status;
    reply
}

/// The transaction that a request for `/transactions/TX/invalidate`, or for its alias `/transactions/TX/abort`, names, or
/// else the refusal of that request. `None` for any other path.
pub(super) fn invalidation(request: &Request<Incoming>) -> Option<Result<WritePointer, Box<Reply>>> {
    let named = request.uri().path().strip_prefix("/transactions/")?;
    let named = named.strip_suffix("/invalidate").or_else(|| named.strip_suffix("/abort"))?;
    Some(match (request.method(), named.parse()) {
        (&Method::POST, Ok(tx)) => Ok(WritePointer(tx)),
        (&Method::POST, Err(_)) => {
            Err(Box::new(text(StatusCode::BAD_REQUEST, "the transaction ID must be a write pointer\n")))
        }
        _ => Err(Box::new(only("POST"))),
    })
}

/// Refuses a request that a page of another site could have sent.
pub(super) fn check_csrf(request: &Request<Incoming>) -> Result<(), Refused> {
    match request.headers().contains_key(CSRF_HEADER) {
        true => Ok(()),
        false => Err(Refused(StatusCode::FORBIDDEN, format!("send the header {CSRF_HEADER}: 1"))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn controls_are_escaped_and_keep_their_value() {
        let value = json!({ "label": "é\u{1b}\u{7f}\u{9b}\u{202e}\u{e0041}" });
        let text = json_text(&value);
        assert_eq!(text, r#"{"label":"é\u001b\u007f\u009b\u202e\udb40\udc41"}"#);
        assert_eq!(text.parse::<Value>().unwrap(), value);
    }
}
