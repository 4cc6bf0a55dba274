//! The mapping from the named fields of a record, in a file or a query, to a row.

use std::borrow::Cow;

use clap::Args;
use seriatim_core::POINTERS_PER_MS;
use seriatim_core::text::quote;
use seriatim_core::tuple;
use seriatim_values::bytes::from_hex;

use super::tuple_key::{self, KeyType};

pub const NULL: &str = "a key or a value cannot be null: fill it in, or remove the row";

#[derive(Args, Default, PartialEq)]
#[command(next_help_heading = "Columns of a file or query")]
pub struct ColumnArgs {
    /// Column with the key; repeat it for a key of several. A column NAME_hex stands for NAME, with bytes as hexadecimal
    /// digits [default: the layout of `tables export`]
    #[arg(long = "key", value_name = "COLUMN")]
    pub keys: Vec<String>,
    /// Text between the parts of a key [default: ":"]
    #[arg(long, value_name = "TEXT", requires = "keys")]
    pub key_separator: Option<String>,
    /// Make each key a tuple of the --key columns. Without --key, the column "key" has tuples such as ("comments", 12345)
    #[arg(long, conflicts_with = "key_separator")]
    pub tuple: bool,
    /// Type of each --key column in the tuple, such as text,integer [default: text, if no cell looks like another type]
    #[arg(long, value_name = "TYPES", value_enum, value_delimiter = ',', requires_all = ["tuple", "keys"])]
    pub key_types: Vec<KeyType>,
    /// Column, or field of a Redis hash, with the value [default with --key: the whole row as a JSON object]
    #[arg(long, value_name = "COLUMN")]
    pub value: Option<String>,
}

/// A row as its source has it.
#[derive(Default)]
pub struct Row<'a> {
    pub table: Option<Cow<'a, [u8]>>,
    /// Empty if it is not given.
    pub kind: Cow<'a, [u8]>,
    pub key: Cow<'a, [u8]>,
    pub value: Cow<'a, [u8]>,
    /// Whether the source has the value as bytes. Otherwise a counter is a decimal number.
    pub is_binary: bool,
    /// Whether the source has the value as a number, whose decimal mark is a point in any country.
    pub is_number: bool,
    /// Why the value is refused, unless it is a counter. Spaces around a number mean nothing, but those around a text may.
    pub refusal_as_text: Option<String>,
    /// Whether it has no key and no value, and only gives the kind of a table without rows.
    pub is_empty_table: bool,
    /// When the key's own time to live ends, in ms since the Unix epoch, if it has one.
    pub expires_ms: Option<u64>,
    /// Where the source has it, such as its line.
    pub origin: u64,
}

/// The part of a row that is refused.
#[derive(Clone, Copy)]
pub enum Part {
    Table,
    Kind,
    Key,
    Value,
    Expiry,
    /// The row is not at fault.
    None,
}

/// That part, and the reason.
pub type Refusal = (Part, String);

/// The receiver of a source's rows.
pub type Each<'a> = &'a mut dyn FnMut(Row<'_>) -> Result<(), Refusal>;

/// What is wrong with a record, and in which of its fields.
pub struct Problem(pub Option<usize>, pub String);

pub trait Record {
    fn field(&self, at: usize) -> Result<Cow<'_, [u8]>, String>;

    /// Whether the field is null, which [`Record::field`] refuses.
    fn is_null(&self, at: usize) -> bool;

    /// A field that [`Record::field`] refuses only for the spaces around it.
    fn padded(&self, _at: usize) -> Option<&[u8]> {
        None
    }

    /// As [`Row::is_number`].
    fn is_number(&self, at: usize) -> bool;

    /// False if the source says that the field has another type than text, such as bytes.
    fn may_be_text(&self, _at: usize) -> bool {
        true
    }

    /// All fields, as a JSON object.
    fn object(&self) -> Result<Vec<u8>, Problem>;

    /// As [`Row::origin`].
    fn origin(&self) -> u64;
}

/// The fields `NAME` and `NAME_hex`.
#[derive(Clone, Copy, Default)]
struct Field {
    text: Option<usize>,
    hex: Option<usize>,
}

/// How the fields of a key become its bytes.
#[derive(Clone, Copy)]
enum KeyForm<'a> {
    /// The fields, with this text between them.
    Joined(&'a str),
    /// A tuple with one element for each field, of these types. The list is empty if no types are named.
    Elements(&'a [KeyType]),
    /// One field with a tuple in its printed form.
    Printed,
}

/// The places of a row's parts among the fields.
pub struct Columns<'a> {
    table: Field,
    kind: Field,
    /// The mark of a table without rows.
    empty: Field,
    expiry: Field,
    keys: Vec<Field>,
    key_form: KeyForm<'a>,
    value: Option<Field>,
    is_export: bool,
}

impl ColumnArgs {
    /// Whether no wanted column is missing. The names may have other mistakes.
    pub fn are_among(&self, names: &[String]) -> bool {
        let has = |name: &str| Field::find(names, name).map_or(true, |field| field.place().is_some());
        match (&self.keys[..], &self.value) {
            ([], None) => has("key") && has("value") || has("kind") && has("empty"),
            ([], Some(value)) => has("key") && has(value),
            (keys, value) => keys.iter().chain(value).all(|name| has(name)),
        }
    }

    /// Finds the columns among the names of a record's fields. An empty name is no column.
    pub fn find(&self, names: &[String]) -> Result<Columns<'_>, Problem> {
        let required = |name: &str, flag: &str| match Field::find(names, name)? {
            Field { text: None, hex: None } => {
                let found: Vec<_> = names.iter().take(20).map(quote).collect();
                let (name, found) = (quote(name), found.join(", "));
                Err(Problem(None, format!("there is no column {name}, only {found}: choose one with {flag}")))
            }
            field => Ok(field),
        };
        let is_export = self.keys.is_empty() && self.value.is_none();
        let optional = |name| if is_export { Field::find(names, name) } else { Ok(Field::default()) };
        let (table, kind) = (optional("table")?, optional("kind")?);
        let empty =
            if table.place().is_some() && kind.place().is_some() { optional("empty")? } else { Field::default() };
        let expiry = optional("expires_ms")?;
        // In JSON, the line of a table without rows has neither.
        let of_row = |name, flag| if empty.place().is_some() { optional(name) } else { required(name, flag) };
        let keys = match &self.keys[..] {
            [] => vec![of_row("key", "--key")?],
            keys => keys.iter().map(|name| required(name, "--key")).collect::<Result<_, _>>()?,
        };
        let value = self.value.as_deref().or(is_export.then_some("value"));
        let value = value.map(|name| of_row(name, "--value")).transpose()?;
        let key_form = match self.tuple {
            false => KeyForm::Joined(self.key_separator.as_deref().unwrap_or(":")),
            true if self.keys.is_empty() => KeyForm::Printed,
            true => KeyForm::Elements(&self.key_types),
        };
        let columns = Columns { table, kind, empty, expiry, keys, key_form, value, is_export };
        let used = [table, kind, empty, expiry, columns.keys[0], value.unwrap_or_default()];
        let is_unused = |at: &usize| !used.iter().any(|field| field.text == Some(*at) || field.hex == Some(*at));
        match (0..names.len()).filter(|at| is_export && !names[*at].is_empty()).find(is_unused) {
            Some(at) => {
                let why = "this column would be lost: use --key key to store each row as a JSON object, or --value value to \
                           store that column alone";
                Err(Problem(Some(at), why.to_owned()))
            }
            None => Ok(columns),
        }
    }
}

impl Field {
    fn find(names: &[String], name: &str) -> Result<Field, Problem> {
        let only = |name: &str| {
            let has_exact = names.iter().any(|it| it == name);
            let matches = |it: &str| if has_exact { it == name } else { it.eq_ignore_ascii_case(name) };
            let mut found = (0..names.len()).filter(|at| matches(&names[*at]));
            match (found.next(), found.next()) {
                (first, None) => Ok(first),
                (_, second) => Err(Problem(second, "an earlier column has the same name: rename one".to_owned())),
            }
        };
        Ok(Field { text: only(name)?, hex: only(&format!("{name}_hex"))? })
    }

    fn place(self) -> Option<usize> {
        self.text.or(self.hex)
    }
}

impl Columns<'_> {
    /// The place of the value, unless that is the whole record.
    pub fn value(&self) -> Option<usize> {
        self.value?.text
    }

    /// Whether the records name their tables, as those of an export do.
    pub fn has_table(&self) -> bool {
        self.table.place().is_some()
    }

    /// Passes the row of a record to `each`.
    pub fn pass(&self, record: &dyn Record, each: Each) -> Result<(), Problem> {
        let (table, kind) = (self.read(self.table, record)?.0, self.read(self.kind, record)?.0);
        // An export gives the kind of a table whose name is empty.
        let table = Some(table).filter(|name| self.table.place().is_some() && !(name.is_empty() && kind.is_empty()));
        let (key, is_blank) = self.read_key(record)?;
        if is_blank && table.is_none() {
            return Err(Problem(self.keys[0].place(), "the key is empty: fill it in, or remove the row".to_owned()));
        }
        let mut refusal_as_text = None;
        let (value, is_binary) = match self.value.map(|field| self.read(field, record)) {
            Some(Err(Problem(Some(at), why)))
                if self.value() == Some(at)
                    && let Some(padded) = record.padded(at) =>
            {
                refusal_as_text = Some(why);
                (padded.into(), false)
            }
            Some(read) => read?,
            None => (record.object()?.into(), false),
        };
        let has_fields = self.keys[0].place().is_some() && self.value.is_none_or(|field| field.place().is_some());
        let is_empty_table = match &self.read(self.empty, record)?.0[..] {
            [] if has_fields => false,
            mark if mark.eq_ignore_ascii_case(b"true") && key.is_empty() && value.is_empty() => true,
            _ => {
                let why = "this must be true for a table without a key and a value, and left out for a row";
                return Err(Problem(self.empty.place(), why.to_owned()));
            }
        };
        let expires_ms = self.read_expiry(record)?;
        let (is_number, origin) = (self.value().is_some_and(|at| record.is_number(at)), record.origin());
        each(Row { table, kind, key, value, is_binary, is_number, refusal_as_text, is_empty_table, expires_ms, origin })
            .map_err(|(part, why)| {
                let field = match part {
                    Part::Table => Some(self.table),
                    Part::Kind => Some(self.kind),
                    Part::Key => Some(self.keys[0]),
                    Part::Value => self.value,
                    Part::Expiry => Some(self.expiry),
                    Part::None => None,
                };
                Problem(field.and_then(Field::place), why)
            })
    }

    /// The key of a record, and whether all its fields are empty.
    fn read_key<'r>(&self, record: &'r dyn Record) -> Result<(Cow<'r, [u8]>, bool), Problem> {
        let (mut key, mut is_blank) = (Cow::default(), true);
        for (at, field) in self.keys.iter().enumerate() {
            let (part, is_hex) = self.read(*field, record)?;
            let locate = |why| Problem(if is_hex { field.hex } else { field.place() }, why);
            is_blank &= part.is_empty();
            match self.key_form {
                KeyForm::Joined(_) if at == 0 => key = part,
                KeyForm::Joined(separator) => key = [&key[..], &part].join(separator.as_bytes()).into(),
                KeyForm::Printed if is_hex || is_blank => key = part,
                KeyForm::Printed => key = tuple_key::printed_key(&part).map_err(locate)?.into(),
                KeyForm::Elements(types) => {
                    let is_text = !is_hex && field.text.is_some_and(|at| record.may_be_text(at));
                    let element = match types.get(at) {
                        Some(key_type) => tuple_key::element(&part, *key_type),
                        None => tuple_key::untyped_element(&part, is_text),
                    };
                    // A packed tuple is its packed elements, one after the other.
                    key.to_mut().extend(tuple::pack((element.map_err(locate)?,)));
                }
            }
        }
        Ok((key, is_blank))
    }

    fn read_expiry(&self, record: &dyn Record) -> Result<Option<u64>, Problem> {
        if self.expiry.text.is_some_and(|at| record.is_null(at)) {
            return Ok(None);
        }
        let (text, _) = self.read(self.expiry, record)?;
        if text.is_empty() {
            return Ok(None);
        }
        let ms = str::from_utf8(&text).ok().and_then(|digits| digits.parse().ok());
        // A greater number is probably in microseconds, and no deadline can hold it.
        let ms = ms.filter(|ms: &u64| ms.checked_mul(POINTERS_PER_MS).is_some());
        let why = || format!("{} is no time: write whole milliseconds since 1970, or leave it out", quote(&text));
        ms.map(Some).ok_or_else(|| Problem(self.expiry.place(), why()))
    }

    /// The bytes of a field, and whether they were hexadecimal.
    fn read<'r>(&self, field: Field, record: &'r dyn Record) -> Result<(Cow<'r, [u8]>, bool), Problem> {
        let read =
            |at: Option<usize>| at.map_or(Ok(Cow::default()), |at| record.field(at)).map_err(|why| Problem(at, why));
        let text = read(field.text)?;
        let hex = if text.is_empty() || self.is_export { read(field.hex)? } else { Cow::default() };
        let why = match from_hex(&hex) {
            _ if hex.is_empty() => return Ok((text, false)),
            Some(bytes) if text.is_empty() => return Ok((bytes.into(), true)),
            Some(_) => "the row has this as text too: remove one of the two".to_owned(),
            None => format!("{} is not hexadecimal: write two digits for each byte", quote(&hex)),
        };
        Err(Problem(field.hex, why))
    }
}
