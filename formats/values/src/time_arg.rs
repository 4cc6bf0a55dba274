//! Times as arguments: `2026-12-18T21:00:00Z`, `2026-12-18 21:00` in local time, `10 min ago`, `now-1h30m`, or
//! milliseconds since the Unix epoch.
//!
//! A wrong guess would take a restore to another hour. So a local time is refused if its zone is unknown, or if a change
//! of the clocks skips or repeats that time.

use std::str::FromStr;

use jiff::civil::DateTime;
use jiff::fmt::temporal::Pieces;
use jiff::tz::{AmbiguousOffset, Offset, TimeZone};
use jiff::{Span, SpanRelativeTo, Timestamp};
use seriatim_core::WritePointer;

/// Smallest number, other than 0, that is taken as milliseconds: September 2001. Smaller ones are seconds or dates by mistake.
const MS_MIN: u64 = 1_000_000_000_000;

/// An invalid time argument.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum TimeArgError {
    /// The text matches no supported format.
    #[error(
        "{0:?} is not a time: write 2026-12-18T21:00:00Z, \"2026-12-18 21:00\" for local time, \"10 min ago\", now, now-1h30m, or \
         milliseconds since 1970"
    )]
    UnknownFormat(String),
    /// `now` is followed by something other than a sign.
    #[error("expected + or - and a number, found {0:?}")]
    NoSign(String),
    /// A sign lacks its number, or a number its unit.
    #[error("{0:?} is not a duration: write numbers with their units, like 1h30m")]
    NoNumber(String),
    /// The unit is not known.
    #[error("{0:?} is not a time unit: use d, h, m or s")]
    UnknownUnit(char),
    /// The time is past the last write pointer, or overflows.
    #[error(
        "{0:?} is out of range; a number counts milliseconds (13 digits), not microseconds \
         or nanoseconds, and is not a write pointer"
    )]
    OutOfRange(String),
    /// A number with too few digits for milliseconds.
    #[error(
        "{0} is too small for milliseconds since 1970: for Unix seconds write {0}000, or write a date, as 2026-12-18T21:00:00Z"
    )]
    TooSmall(u64),
    /// A local time, whose zone is not set, is misspelt, or has no data on this machine.
    #[error(
        "the time zone of {text:?} is unknown: add its offset from UTC, as in {local}+01:00, or {local}Z for UTC itself; \
         or name a zone such as Europe/Berlin in the variable TZ, which needs the package tzdata"
    )]
    UnknownZone { text: String, local: DateTime },
    /// A local time that occurs twice, with both ways to write it.
    #[error(
        "{text:?} occurs twice, because the clocks were set back: write {first} for the first time, or {second} for the second"
    )]
    Repeated { text: String, first: String, second: String },
    /// A local time that does not occur, with both ways to write it.
    #[error(
        "{text:?} does not exist, because the clocks were set forward: write {before} for the time by the old clock, or \
         {after} by the new one"
    )]
    Skipped { text: String, before: String, after: String },
}

/// An absolute or relative time.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum TimeArg {
    /// In ms since the Unix epoch.
    At(u64),
    /// Signed offset from now, in ms.
    Relative(i128),
}

impl FromStr for TimeArg {
    type Err = TimeArgError;

    fn from_str(text: &str) -> Result<TimeArg, TimeArgError> {
        if !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit()) {
            let ms = text.parse().ok().filter(|ms| *ms <= WritePointer::MAX.ms_since_epoch());
            return match ms {
                Some(number @ 1..MS_MIN) => Err(TimeArgError::TooSmall(number)),
                Some(ms) => Ok(TimeArg::At(ms)),
                None => Err(TimeArgError::OutOfRange(text.to_owned())),
            };
        }
        let Some(mut rest) = text.strip_prefix("now") else {
            return date(text)?.or_else(|| ago(text)).ok_or_else(|| TimeArgError::UnknownFormat(text.to_owned()));
        };
        let mut distance = 0;
        while !rest.is_empty() {
            let sign = match rest.as_bytes()[0] {
                b'+' => 1,
                b'-' => -1,
                _ => return Err(TimeArgError::NoSign(rest.to_owned())),
            };
            let end = rest[1..].find(['+', '-']).map_or(rest.len(), |end| end + 1);
            distance += sign * i128::from(span_ms(&rest[1..end])?);
            rest = &rest[end..];
        }
        Ok(TimeArg::Relative(distance))
    }
}

impl TimeArg {
    /// The first pointer of this time, clamped to the range from 1970 to the last pointer. `now_ms` counts from the
    /// Unix epoch.
    pub fn pointer(self, now_ms: u64) -> WritePointer {
        WritePointer::at_ms(match self {
            TimeArg::At(ms) => ms,
            TimeArg::Relative(distance) => {
                let last = i128::from(WritePointer::MAX.ms_since_epoch());
                u64::try_from((i128::from(now_ms) + distance).clamp(0, last)).expect("it was clamped")
            }
        })
    }
}

/// Parses a date and time. Returns `None` if the text is no date since 1970.
fn date(text: &str) -> Result<Option<TimeArg>, TimeArgError> {
    let timestamp = match (text.parse::<Timestamp>(), text.parse::<DateTime>()) {
        (Ok(timestamp), _) => Some(timestamp),
        (_, Ok(local)) => offset_of(text, local)?.to_timestamp(local).ok(),
        _ => None,
    };
    Ok(timestamp.and_then(|timestamp| u64::try_from(timestamp.as_millisecond()).ok()).map(TimeArg::At))
}

/// The offset from UTC of a time without one. Its zone is the one that `text` names in brackets, or else the system's.
fn offset_of(text: &str, local: DateTime) -> Result<Offset, TimeArgError> {
    let named = Pieces::parse(text).and_then(|pieces| pieces.to_time_zone());
    let zone = named.and_then(|named| named.map_or_else(TimeZone::try_system, Ok));
    let text = text.to_owned();
    let Some(zone) = zone.ok().filter(|zone| !zone.is_unknown()) else {
        return Err(TimeArgError::UnknownZone { text, local });
    };
    let with = |offset: Offset| Pieces::from(local).with_offset(offset).to_string();
    match zone.to_ambiguous_timestamp(local).offset() {
        AmbiguousOffset::Unambiguous { offset } => Ok(offset),
        AmbiguousOffset::Fold { before, after } => {
            Err(TimeArgError::Repeated { text, first: with(before), second: with(after) })
        }
        AmbiguousOffset::Gap { before, after } => {
            Err(TimeArgError::Skipped { text, before: with(before), after: with(after) })
        }
    }
}

/// Parses a time such as `10 min ago`.
fn ago(text: &str) -> Option<TimeArg> {
    let span: Span = text.ends_with("ago").then(|| text.parse().ok())??;
    let distance = span.to_duration(SpanRelativeTo::days_are_24_hours()).ok()?;
    Some(TimeArg::Relative(distance.as_millis()))
}

/// Parses a duration such as `1h30m` into ms.
pub fn span_ms(text: &str) -> Result<u64, TimeArgError> {
    let no_number = || TimeArgError::NoNumber(text.to_owned());
    let (mut rest, mut sum) = (text, 0u64);
    while !rest.is_empty() || text.is_empty() {
        let digits = rest.bytes().take_while(u8::is_ascii_digit).count();
        let number: u64 = rest[..digits].parse().map_err(|_| no_number())?;
        let unit = rest[digits..].chars().next().ok_or_else(no_number)?;
        let unit_ms = match unit {
            's' => 1_000,
            'm' => 60_000,
            'h' => 3_600_000,
            'd' => 86_400_000,
            other => return Err(TimeArgError::UnknownUnit(other)),
        };
        let out_of_range = || TimeArgError::OutOfRange(text.to_owned());
        sum = number.checked_mul(unit_ms).and_then(|ms| sum.checked_add(ms)).ok_or_else(out_of_range)?;
        rest = &rest[digits + unit.len_utf8()..];
    }
    Ok(sum)
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: u64 = 1_790_000_000_000;
    const S: u64 = 1_000;
    const M: u64 = 60 * S;
    const H: u64 = 60 * M;
    const D: u64 = 24 * H;

    #[test]
    fn absolute_and_relative_times_parse() {
        let moments = [
            ("1234567890000", 1_234_567_890_000),
            ("0", 0),
            ("now", NOW),
            ("now-7s", NOW - 7 * S),
            ("now-7m", NOW - 7 * M),
            ("now-7h", NOW - 7 * H),
            ("now-7d", NOW - 7 * D),
            ("now+7s", NOW + 7 * S),
            ("now+7m", NOW + 7 * M),
            ("now+7h", NOW + 7 * H),
            ("now+7d", NOW + 7 * D),
            ("now-7d+3h-13m+11s", NOW - 7 * D + 3 * H - 13 * M + 11 * S),
            ("now-1h3m", NOW - 3_780 * S),
            ("now-1h3m+1s", NOW - 3_779 * S),
            ("10 min ago", NOW - 10 * M),
            ("2 days 3h ago", NOW - 2 * D - 3 * H),
            ("2026-09-21T14:13:20Z", NOW),
            ("2026-09-21 16:13:20+02", NOW),
        ];
        for (text, expected) in moments {
            let moment: TimeArg = text.parse().unwrap();
            assert_eq!(moment.pointer(NOW), WritePointer::at_ms(expected), "{text}");
        }
        assert_eq!("now-30000d".parse::<TimeArg>().unwrap().pointer(NOW), WritePointer(0), "before 1970");
        assert_eq!(span_ms("1h3m"), Ok(3_780 * S));
    }

    #[test]
    fn zone_in_brackets_is_used_or_refused() {
        assert_eq!("2026-09-21 19:13:20[+05:00]".parse(), Ok(TimeArg::At(NOW)));
        let unknown = "2026-09-21 19:13:20[Europe/Nowhere]".parse::<TimeArg>();
        assert!(matches!(unknown, Err(TimeArgError::UnknownZone { .. })), "{unknown:?}");
    }

    #[test]
    fn invalid_time_reports_the_cause() {
        use TimeArgError::*;
        let text = str::to_owned;
        let refused = [
            ("", UnknownFormat(text(""))),
            ("yesterday", UnknownFormat(text("yesterday"))),
            ("-5", UnknownFormat(text("-5"))),
            ("1h3m", UnknownFormat(text("1h3m"))),
            ("NOW", UnknownFormat(text("NOW"))),
            ("now 6h", NoSign(text(" 6h"))),
            ("now/1d", NoSign(text("/1d"))),
            ("now6h", NoSign(text("6h"))),
            ("now-", NoNumber(text(""))),
            ("now--1d", NoNumber(text(""))),
            ("now-d", NoNumber(text("d"))),
            ("now-6", NoNumber(text("6"))),
            ("now-1w", UnknownUnit('w')),
            ("now-1dx3h", NoNumber(text("1dx3h"))),
            ("now-1ü", UnknownUnit('ü')),
            ("now-99999999999999999999d", NoNumber(text("99999999999999999999d"))),
            ("now-999999999999d", OutOfRange(text("999999999999d"))),
            ("99999999999999999999", OutOfRange(text("99999999999999999999"))),
            ("1790000000", TooSmall(1_790_000_000)),
            ("202612182100", TooSmall(202_612_182_100)),
            ("1790000000000000", OutOfRange(text("1790000000000000"))),
            // A write pointer taken for a time would truncate all invalid transactions.
            ("1790000000000000001", OutOfRange(text("1790000000000000001"))),
        ];
        for (text, expected) in refused {
            assert_eq!(text.parse::<TimeArg>(), Err(expected), "{text:?}");
        }
    }
}
