//! The elements of tuple keys, from the fields of a record.
//!
//! The integer 7 and the text "7" are different keys, and a file does not say which of them an application looks up. So the
//! operator names the types, and a field without a named type is taken as text only if it can be nothing else.

use clap::ValueEnum;
use seriatim_core::text::quote;
use seriatim_core::tuple::{self, Element, Tuple, Uuid};
use seriatim_values::bytes::from_hex;

/// The type of one element.
#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum KeyType {
    Text,
    #[value(alias = "int")]
    Integer,
    Uuid,
    Bytes,
    Float,
    #[value(alias = "bool")]
    Boolean,
}

/// The element of a field whose type the operator has named.
pub fn element(field: &[u8], key_type: KeyType) -> Result<Element, String> {
    let text = str::from_utf8(field).ok();
    let word = text.map(str::trim);
    let (element, expected) = match key_type {
        KeyType::Bytes => return Ok(Element::Bytes(field.to_vec())),
        KeyType::Text => (text.map(|text| Element::Text(text.to_owned())), "UTF-8 text: correct it"),
        KeyType::Integer => (word.and_then(integer), "integer: write only digits and a sign"),
        KeyType::Uuid => (word.and_then(uuid), "UUID: write 32 hexadecimal digits, with or without the four dashes"),
        KeyType::Float => (word.and_then(float), "float: write a number such as -1.5 or 2e10"),
        KeyType::Boolean => (word.and_then(boolean), "boolean: write true or false"),
    };
    element.ok_or_else(|| format!("{} is no {expected}, or choose another type in --key-types", quote(field)))
}

/// The element of a field without a named type. `is_text` is false if the source has the field as something else.
pub fn untyped_element(field: &[u8], is_text: bool) -> Result<Element, String> {
    let is_text_alone = |text: &&str| {
        let word = text.trim();
        let is_boolean = word.eq_ignore_ascii_case("true") || word.eq_ignore_ascii_case("false");
        let is_other = integer(word).or_else(|| float(word)).or_else(|| uuid(word)).is_some();
        is_text && !is_boolean && !is_other && word.parse::<Tuple>().is_err()
    };
    let text = str::from_utf8(field).ok().filter(is_text_alone);
    text.map(|text| Element::Text(text.to_owned())).ok_or_else(|| {
        format!(
            "{} may be meant as text or as another type, and those are different keys: name the type of each --key, \
             as in --key-types text,integer,uuid",
            quote(field)
        )
    })
}

/// The key of a field that has a whole tuple in its printed form.
pub fn printed_key(field: &[u8]) -> Result<Vec<u8>, String> {
    let text = str::from_utf8(field).map_err(|_| "it is no UTF-8".to_owned());
    let parsed = text.and_then(|text| text.parse::<Tuple>().map_err(|error| error.to_string()));
    parsed.map(tuple::pack).map_err(|why| {
        format!(
            "{} is no tuple: {why}, or name the elements' columns with --key. An export needs no --tuple",
            quote(field)
        )
    })
}

fn integer(word: &str) -> Option<Element> {
    // Data frames write the integers of a column with gaps as 7.0. More zeros may stand for thousands.
    let number = word.strip_suffix(".0").unwrap_or(word);
    let digits = number.strip_prefix(['-', '+']).unwrap_or(number);
    if !digits.bytes().all(|digit| digit.is_ascii_digit()) {
        return None;
    }
    // The parser of tuples also knows the integers that need more than 128 bits.
    format!("({number})").parse::<Tuple>().ok()?.into_elements().pop()
}

fn uuid(word: &str) -> Option<Element> {
    let has_groups = word.split('-').map(str::len).eq([8, 4, 4, 4, 12]);
    let digits = if has_groups { word.replace('-', "") } else { word.to_owned() };
    Some(Element::Uuid(Uuid(from_hex(digits.as_bytes())?.try_into().ok()?)))
}

fn float(word: &str) -> Option<Element> {
    word.parse().ok().filter(|number: &f64| number.is_finite()).map(Element::Float64)
}

fn boolean(word: &str) -> Option<Element> {
    match word.to_ascii_lowercase().as_str() {
        "true" | "t" | "1" => Some(Element::Bool(true)),
        "false" | "f" | "0" => Some(Element::Bool(false)),
        _ => None,
    }
}
