//! A Tephra client on Apache's own Thrift library, so that the gateway's codec is not its own judge.

use std::collections::BTreeMap;

use thrift::protocol::{
    TBinaryInputProtocol, TBinaryOutputProtocol, TFieldIdentifier, TInputProtocol, TListIdentifier, TMessageIdentifier,
    TMessageType, TOutputProtocol, TSetIdentifier, TType,
};

#[derive(Clone, PartialEq, Debug)]
pub enum Value {
    Bool(bool),
    I32(i32),
    I64(i64),
    Bytes(Vec<u8>),
    List(Vec<Value>),
    Set(Vec<Value>),
    Struct(BTreeMap<i16, Value>),
}

/// The value of a call, a declared exception by its field, or the text of an exception message.
#[derive(Clone, PartialEq, Debug)]
pub enum Answer {
    Void,
    Returned(Value),
    Thrown(i16, Value),
    Failed(String),
}

impl Value {
    pub fn text(text: &str) -> Value {
        Value::Bytes(text.into())
    }

    /// A struct whose fields are numbered from 1.
    pub fn fields(values: &[Value]) -> Value {
        Value::Struct((1..).zip(values.iter().cloned()).collect())
    }

    pub fn get(&self, field: i16) -> Option<&Value> {
        let Value::Struct(fields) = self else { panic!("{self:?}") };
        fields.get(&field)
    }

    pub fn number(&self, field: i16) -> i64 {
        let Some(Value::I64(number)) = self.get(field) else { panic!("{self:?}") };
        *number
    }

    pub fn numbers(&self, field: i16) -> Vec<i64> {
        let Some(Value::List(all)) = self.get(field) else { panic!("{self:?}") };
        all.iter().map(|one| if let Value::I64(number) = one { *number } else { panic!("{one:?}") }).collect()
    }

    fn kind(&self) -> TType {
        match self {
            Value::Bool(_) => TType::Bool,
            Value::I32(_) => TType::I32,
            Value::I64(_) => TType::I64,
            Value::Bytes(_) => TType::String,
            Value::List(_) => TType::List,
            Value::Set(_) => TType::Set,
            Value::Struct(_) => TType::Struct,
        }
    }

    fn write(&self, out: &mut dyn TOutputProtocol) -> thrift::Result<()> {
        match self {
            Value::Bool(value) => out.write_bool(*value),
            Value::I32(value) => out.write_i32(*value),
            Value::I64(value) => out.write_i64(*value),
            Value::Bytes(value) => out.write_bytes(value),
            Value::List(all) | Value::Set(all) => {
                let (kind, len) = (all.first().map_or(TType::I64, Value::kind), all.len() as i32);
                match self {
                    Value::List(_) => out.write_list_begin(&TListIdentifier::new(kind, len))?,
                    _ => out.write_set_begin(&TSetIdentifier::new(kind, len))?,
                }
                all.iter().try_for_each(|one| one.write(out))
            }
            Value::Struct(fields) => {
                for (id, value) in fields {
                    out.write_field_begin(&TFieldIdentifier::new("", value.kind(), *id))?;
                    value.write(out)?;
                }
                out.write_field_stop()
            }
        }
    }

    fn read(input: &mut dyn TInputProtocol, kind: TType) -> thrift::Result<Value> {
        Ok(match kind {
            TType::Bool => Value::Bool(input.read_bool()?),
            TType::I32 => Value::I32(input.read_i32()?),
            TType::I64 => Value::I64(input.read_i64()?),
            TType::String => Value::Bytes(input.read_bytes()?),
            TType::List => {
                let list = input.read_list_begin()?;
                Value::List((0..list.size).map(|_| Value::read(input, list.element_type)).collect::<Result<_, _>>()?)
            }
            TType::Struct => {
                let mut fields = BTreeMap::new();
                while let TFieldIdentifier { field_type, id: Some(id), .. } = input.read_field_begin()?
                    && field_type != TType::Stop
                {
                    fields.insert(id, Value::read(input, field_type)?);
                }
                Value::Struct(fields)
            }
            kind => panic!("no reply has a {kind}"),
        })
    }
}

/// The frame of a call.
pub fn call(method: &str, arguments: &[Value]) -> Vec<u8> {
    let mut message = Vec::new();
    let mut out = TBinaryOutputProtocol::new(&mut message, true);
    out.write_message_begin(&TMessageIdentifier::new(method, TMessageType::Call, 7)).unwrap();
    Value::fields(arguments).write(&mut out).unwrap();
    [&(message.len() as u32).to_be_bytes(), message.as_slice()].concat()
}

/// Decodes a reply, without its frame.
pub fn answer(mut message: &[u8]) -> Answer {
    let mut input = TBinaryInputProtocol::new(&mut message, true);
    let header = input.read_message_begin().unwrap();
    let Value::Struct(mut result) = Value::read(&mut input, TType::Struct).unwrap() else { unreachable!() };
    assert_eq!((header.sequence_number, message.len()), (7, 0));
    match (header.message_type, result.pop_first()) {
        (TMessageType::Exception, Some((1, Value::Bytes(text)))) => Answer::Failed(String::from_utf8(text).unwrap()),
        (TMessageType::Reply, None) => Answer::Void,
        (TMessageType::Reply, Some((0, value))) => Answer::Returned(value),
        (TMessageType::Reply, Some((field, exception))) => Answer::Thrown(field, exception),
        other => panic!("{other:?}"),
    }
}
