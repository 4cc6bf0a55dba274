//! Formats of the values that several commands print.

use seriatim_core::{InvalidCause, Kind};

/// Formats a duration, such as `1 min 5 s`.
pub fn duration(ms: u64) -> String {
    let seconds = ms / 1000;
    match (seconds / 86_400, seconds / 3_600 % 24, seconds / 60 % 60, seconds % 60) {
        (0, 0, 0, _) => format!("{:.1} s", ms as f64 / 1000.0),
        (0, 0, minutes, seconds) => format!("{minutes} min {seconds} s"),
        (0, hours, minutes, _) => format!("{hours} h {minutes} min"),
        (days, hours, ..) => format!("{days} d {hours} h"),
    }
}

/// Formats a size, such as `12.5 MB`.
pub fn size(bytes: u64) -> String {
    match bytes {
        ..1_000_000 => format!("{:.1} kB", bytes as f64 / 1e3),
        _ => format!("{:.1} MB", bytes as f64 / 1e6),
    }
}

/// Formats ms since the Unix epoch as RFC 3339, in UTC.
pub fn utc(ms: u64) -> String {
    let timestamp = i64::try_from(ms).ok().and_then(|ms| jiff::Timestamp::from_millisecond(ms).ok());
    timestamp.map_or_else(|| format!("{ms} ms"), |timestamp| timestamp.to_string())
}

/// The name of a cause, in text and JSON output.
pub fn cause_name(cause: InvalidCause) -> &'static str {
    match cause {
        InvalidCause::Asked => "asked for",
        InvalidCause::Expired => "deadline passed",
        InvalidCause::Disconnected => "client went away",
        InvalidCause::Settled => "settled while open",
        InvalidCause::LongAborted => "LONG, aborted",
        InvalidCause::Unaccounted => "lost in a crash",
    }
}

/// SHORT or LONG.
pub fn kind_name(kind: Kind) -> &'static str {
    if kind == Kind::Long { "LONG" } else { "SHORT" }
}
