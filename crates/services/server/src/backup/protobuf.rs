//! The part of the Protocol Buffers wire format that backup objects use: varints and length-delimited fields.
//! There are only six small messages, and a protobuf library would add a second major version of `syn` to the
//! build of every service.

use bytes::{Buf as _, Bytes};
use ovid_agent::wire::{put_number, take_number};

/// A struct with numbered fields. [`message`] implements this trait.
pub(super) trait Message: Default {
    fn encode(&self) -> Vec<u8>;

    /// Stores one field. Ignores an unknown tag, and returns `None` if a known one has the wrong type.
    fn set(&mut self, tag: u64, value: Value) -> Option<()>;

    fn decode(mut bytes: Bytes) -> Option<Self> {
        let mut message = Self::default();
        while !bytes.is_empty() {
            let key = take_varint(&mut bytes)?;
            let value = match key & 7 {
                VARINT => Value::Number(take_varint(&mut bytes)?),
                LEN => Value::Bytes(take_varint(&mut bytes).and_then(|length| take(&mut bytes, length))?),
                I64 => take(&mut bytes, 8).map(|_| Value::Fixed)?,
                I32 => take(&mut bytes, 4).map(|_| Value::Fixed)?,
                _ => return None,
            };
            message.set(key >> 3, value)?;
        }
        Some(message)
    }
}

/// Implements [`Message`] for a struct, given the tags of all its fields.
macro_rules! message {
    ($name:ident { $($field:ident = $tag:literal),+ }) => {
        impl Message for $name {
            fn encode(&self) -> Vec<u8> {
                let (Self { $($field),+ }, mut out) = (self, Vec::new());
                $(super::protobuf::Field::write($field, $tag, &mut out);)+
                out
            }

            fn set(&mut self, tag: u64, value: super::protobuf::Value) -> Option<()> {
                match tag {
                    $($tag => super::protobuf::Field::read(&mut self.$field, value)?,)+
                    _ => {}
                }
                Some(())
            }
        }
    };
}
pub(super) use message;

/// The raw value of a field, by wire type.
pub(super) enum Value {
    Number(u64),
    Bytes(Bytes),
    /// A number of fixed width. Only an unknown field can have one.
    Fixed,
}

/// A type that a field can have. A non-repeated number or string is not written if it is zero or empty.
pub(super) trait Field {
    fn write(&self, tag: u64, out: &mut Vec<u8>);
    fn read(&mut self, value: Value) -> Option<()>;
}

impl Field for u64 {
    fn write(&self, tag: u64, out: &mut Vec<u8>) {
        if *self != 0 {
            put_varint(tag << 3 | VARINT, out);
            put_varint(*self, out);
        }
    }

    fn read(&mut self, value: Value) -> Option<()> {
        value.number().map(|number| *self = number)
    }
}

impl Field for bool {
    fn write(&self, tag: u64, out: &mut Vec<u8>) {
        u64::from(*self).write(tag, out);
    }

    fn read(&mut self, value: Value) -> Option<()> {
        value.number().map(|number| *self = number != 0)
    }
}

impl Field for Bytes {
    fn write(&self, tag: u64, out: &mut Vec<u8>) {
        if !self.is_empty() {
            put_bytes(tag, self, out);
        }
    }

    fn read(&mut self, value: Value) -> Option<()> {
        value.bytes().map(|bytes| *self = bytes)
    }
}

impl Field for String {
    fn write(&self, tag: u64, out: &mut Vec<u8>) {
        Bytes::from(self.clone()).write(tag, out);
    }

    fn read(&mut self, value: Value) -> Option<()> {
        Self::from_utf8(value.bytes()?.into()).ok().map(|text| *self = text)
    }
}

impl Field for Vec<Bytes> {
    fn write(&self, tag: u64, out: &mut Vec<u8>) {
        for bytes in self {
            put_bytes(tag, bytes, out);
        }
    }

    fn read(&mut self, value: Value) -> Option<()> {
        value.bytes().map(|bytes| self.push(bytes))
    }
}

impl<M: Message> Field for M {
    fn write(&self, tag: u64, out: &mut Vec<u8>) {
        put_bytes(tag, &self.encode(), out);
    }

    fn read(&mut self, value: Value) -> Option<()> {
        M::decode(value.bytes()?).map(|message| *self = message)
    }
}

impl<M: Message> Field for Vec<M> {
    fn write(&self, tag: u64, out: &mut Vec<u8>) {
        for message in self {
            message.write(tag, out);
        }
    }

    fn read(&mut self, value: Value) -> Option<()> {
        M::decode(value.bytes()?).map(|message| self.push(message))
    }
}

impl Value {
    fn number(self) -> Option<u64> {
        if let Self::Number(number) = self { Some(number) } else { None }
    }

    fn bytes(self) -> Option<Bytes> {
        if let Self::Bytes(bytes) = self { Some(bytes) } else { None }
    }
}

fn put_bytes(tag: u64, bytes: &[u8], out: &mut Vec<u8>) {
    put_varint(tag << 3 | LEN, out);
    put_varint(bytes.len() as u64, out);
    out.extend_from_slice(bytes);
}

fn put_varint(number: u64, out: &mut Vec<u8>) {
    put_number(number, |byte| out.push(byte));
}

fn take_varint(bytes: &mut Bytes) -> Option<u64> {
    let mut rest = &bytes[..];
    let number = take_number(&mut rest).ok()?;
    bytes.advance(bytes.len() - rest.len());
    Some(number)
}

fn take(bytes: &mut Bytes, length: u64) -> Option<Bytes> {
    usize::try_from(length).ok().filter(|length| *length <= bytes.len()).map(|length| bytes.split_to(length))
}

// The wire types.
const VARINT: u64 = 0;
const I64: u64 = 1;
const LEN: u64 = 2;
const I32: u64 = 5;

#[cfg(test)]
mod tests;
