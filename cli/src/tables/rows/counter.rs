//! Counters as text: whole numbers as programs and spreadsheets write them.

use clap::ValueEnum;
use seriatim_core::text::quote;

/// The characters besides a point and a comma that separate thousands.
const GROUP_MARKS: [char; 6] = [' ', '\u{a0}', '\u{202f}', '\u{2009}', '\'', '\u{2019}'];

/// The character before the decimals of a number.
#[derive(Clone, Copy, ValueEnum)]
pub enum DecimalMark {
    Point,
    Comma,
}

/// The stored form of a counter. Without a `mark`, the text must not be two numbers with a decimal point and a decimal comma.
pub fn parse(text: &[u8], mark: Option<DecimalMark>) -> Result<[u8; 8], String> {
    let written = str::from_utf8(text).unwrap_or_default();
    if let Ok(number) = written.parse::<i64>() {
        return Ok(number.to_be_bytes());
    }
    let (with_point, with_comma) = (Number::read(written, '.', ','), Number::read(written, ',', '.'));
    let number = match (mark, with_point, with_comma) {
        (None, Some(one), Some(other)) if one != other => {
            return Err(format!(
                "{} may have decimals or thousands: say which with --decimal-mark point or --decimal-mark comma",
                quote(text)
            ));
        }
        (None, with_point, with_comma) => with_point.or(with_comma),
        (Some(DecimalMark::Point), number, _) | (Some(DecimalMark::Comma), _, number) => number,
    };
    let counter = number.filter(|number| !number.has_fraction).and_then(|number| number.whole.parse::<i64>().ok());
    let counter =
        counter.ok_or_else(|| format!("{} is no counter: write a whole number from -2^63 to 2^63-1", quote(text)))?;
    Ok(counter.to_be_bytes())
}

/// One reading of a text.
#[derive(PartialEq)]
struct Number {
    /// The sign and the digits before the decimal mark.
    whole: String,
    has_fraction: bool,
}

impl Number {
    fn read(text: &str, decimal_mark: char, group_mark: char) -> Option<Number> {
        let is_digits = |text: &str| !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
        let text = text.trim();
        let (sign, text) = match text.strip_prefix(['-', '\u{2212}']) {
            Some(rest) => ("-", rest),
            None => ("", text.strip_prefix('+').unwrap_or(text)),
        };
        if let Some((mantissa, exponent)) = text.split_once(['e', 'E']) {
            let (first, rest) = mantissa.split_once(decimal_mark)?;
            // A spreadsheet shows 123456789012 as 1.23457E+11, so the exponent must not stand for digits that are missing.
            let (shifted, decimals) = rest.split_at_checked(exponent.parse().ok()?)?;
            let has_fraction = decimals.bytes().any(|digit| digit != b'0');
            let whole = format!("{sign}{first}{shifted}");
            return (is_digits(first) && is_digits(rest)).then_some(Number { whole, has_fraction });
        }
        let (whole, decimals) = text.split_once(decimal_mark).unwrap_or((text, "0"));
        let separator = whole.chars().find(|c| *c == group_mark || GROUP_MARKS.contains(c));
        let groups: Vec<_> = whole.split(separator.unwrap_or(group_mark)).collect();
        let is_grouped = match &groups[..] {
            [first, middle @ .., last] => {
                // In India, the groups above the thousands have two digits.
                let all_have = |digits| middle.iter().all(|group| group.len() == digits);
                first.len() <= 3 && !first.starts_with('0') && last.len() == 3 && (all_have(3) || all_have(2))
            }
            _ => true,
        };
        let is_number = is_grouped && groups.iter().all(|group| is_digits(group)) && is_digits(decimals);
        let has_fraction = decimals.bytes().any(|digit| digit != b'0');
        is_number.then(|| Number { whole: format!("{sign}{}", groups.concat()), has_fraction })
    }
}
