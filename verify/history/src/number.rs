//! 64-bit numbers of a row, as JSON numbers or as decimal strings: JavaScript and `jq` round numbers above 2^53.

use std::fmt;

use serde::de::{Deserialize, Deserializer, Error, Unexpected, Visitor};

/// A number in either form.
pub(crate) struct Number(pub u64);

impl<'de> Deserialize<'de> for Number {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Number, D::Error> {
        match deserializer.is_human_readable() {
            true => deserializer.deserialize_any(NumberVisitor).map(Number),
            false => u64::deserialize(deserializer).map(Number),
        }
    }
}

struct NumberVisitor;

impl Visitor<'_> for NumberVisitor {
    type Value = u64;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a whole number below 2^64, or its digits as a string")
    }

    fn visit_u64<E: Error>(self, number: u64) -> Result<u64, E> {
        Ok(number)
    }

    fn visit_i64<E: Error>(self, number: i64) -> Result<u64, E> {
        number.try_into().map_err(|_| E::invalid_value(Unexpected::Signed(number), &self))
    }

    fn visit_f64<E: Error>(self, number: f64) -> Result<u64, E> {
        Err(E::custom(format!(
            "{number:e} is a floating-point number and may be rounded: write the digits as a string"
        )))
    }

    fn visit_str<E: Error>(self, text: &str) -> Result<u64, E> {
        text.parse().map_err(|_| E::invalid_value(Unexpected::Str(text), &self))
    }
}

pub(crate) fn required<'de, D: Deserializer<'de>>(deserializer: D) -> Result<u64, D::Error> {
    Ok(Number::deserialize(deserializer)?.0)
}

pub(crate) fn optional<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<u64>, D::Error> {
    Ok(Option::<Number>::deserialize(deserializer)?.map(|number| number.0))
}

pub(crate) fn signed<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<i64>, D::Error> {
    #[derive(serde::Deserialize)]
    #[serde(untagged, expecting = "expected a signed 64-bit number, or its digits as a string")]
    enum Signed {
        Number(i64),
        Text(String),
    }
    let number = |signed| match signed {
        Signed::Number(number) => Ok(number),
        Signed::Text(text) => text.parse().map_err(D::Error::custom),
    };
    Option::deserialize(deserializer)?.map(number).transpose()
}

#[cfg(test)]
mod tests {
    use crate::Row;

    #[test]
    fn ids_are_read_from_strings_and_not_from_floats() {
        let row = r#"{"tx":N,"session":N,"begin":[N,N],"snapshot":{"read_pointer":N,"csn":N},"csn":N,"end":[N,null],
            "reads":[{"key":"k","writer":N}],"overwrites":[{"key":"k","writer":N}],"outcome":"committed"}"#;
        let read = |number| serde_json::from_str::<Row>(&row.replace('N', number));
        assert_eq!(read("\"1796079087692000001\"").unwrap(), read("1796079087692000001").unwrap());
        assert!(read("1.8e18").unwrap_err().to_string().contains("rounded"));
        assert!(["-1", "\"\"", "\"1.8e18\""].into_iter().all(|wrong| read(wrong).is_err()));
    }
}
