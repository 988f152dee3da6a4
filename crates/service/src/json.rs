//! JSON serialization that rejects values that could not be deserialized again. There are two cases:
//! `serde_json` writes NaN and infinity as `null`, and it cannot parse more than 128 levels of nesting.

use std::io;

use serde::Serialize;
use serde::ser::{self, Error as _};
use serde_json::{Error, Result, Value};

/// The nesting limit for a command. It is below the parser's limit, because a state may store part of a
/// command several levels deep.
pub(crate) const COMMAND_DEPTH_MAX: usize = 64;
pub(crate) const DEPTH_MAX: usize = 120;

pub(crate) fn to_string(value: &impl Serialize) -> Result<String> {
    check(value, DEPTH_MAX)?;
    serde_json::to_string(value)
}

/// The length of [`to_string`]'s result. Fails as soon as it exceeds `bytes_max`.
pub(crate) fn len(value: &impl Serialize, bytes_max: usize) -> Result<usize> {
    let mut room = Room(bytes_max);
    serde_json::to_writer(&mut room, value)?;
    check(value, DEPTH_MAX)?;
    Ok(bytes_max - room.0)
}

/// A writer that only counts down the bytes that it may still take.
struct Room(usize);

impl io::Write for Room {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0 = self.0.checked_sub(bytes.len()).ok_or(io::ErrorKind::FileTooLarge)?;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Converts `value` to the JSON value that a client would parse from its text. `serde_json::to_value` gives a
/// different result, because it widens `f32` to `f64`.
pub(crate) fn to_value(value: &impl Serialize) -> Result<Value> {
    serde_json::from_str(&serde_json::to_string(value)?)
}

/// Checks that all numbers in `value` are finite, and that it has at most `depth_max` levels.
pub(crate) fn check(value: &impl Serialize, depth_max: usize) -> Result<()> {
    value.serialize(Check(depth_max))
}

/// A serializer that only validates. It holds the remaining nesting depth.
#[derive(Clone, Copy)]
struct Check(usize);

impl Check {
    fn nested(self, levels: usize) -> Result<Self> {
        self.0.checked_sub(levels).map(Self).ok_or_else(|| Error::custom("it is nested too deeply"))
    }
}

macro_rules! accept {
    ($($method:ident($($type:ty),*);)*) => {$(
        fn $method(self, $(_: $type),*) -> Result<()> {
            Ok(())
        }
    )*};
}

macro_rules! open {
    ($($method:ident($($type:ty),*) => $levels:literal;)*) => {$(
        fn $method(self, $(_: $type),*) -> Result<Self> {
            self.nested($levels)
        }
    )*};
}

impl ser::Serializer for Check {
    type Ok = ();
    type Error = Error;
    type SerializeSeq = Self;
    type SerializeTuple = Self;
    type SerializeTupleStruct = Self;
    type SerializeTupleVariant = Self;
    type SerializeMap = Self;
    type SerializeStruct = Self;
    type SerializeStructVariant = Self;

    accept! {
        serialize_bool(bool); serialize_char(char); serialize_str(&str); serialize_bytes(&[u8]);
        serialize_i8(i8); serialize_i16(i16); serialize_i32(i32); serialize_i64(i64); serialize_i128(i128);
        serialize_u8(u8); serialize_u16(u16); serialize_u32(u32); serialize_u64(u64); serialize_u128(u128);
        serialize_none(); serialize_unit(); serialize_unit_struct(&'static str);
        serialize_unit_variant(&'static str, u32, &'static str);
    }

    open! {
        serialize_seq(Option<usize>) => 1; serialize_map(Option<usize>) => 1; serialize_tuple(usize) => 1;
        serialize_struct(&'static str, usize) => 1; serialize_tuple_struct(&'static str, usize) => 1;
        serialize_tuple_variant(&'static str, u32, &'static str, usize) => 2;
        serialize_struct_variant(&'static str, u32, &'static str, usize) => 2;
    }

    fn serialize_f32(self, number: f32) -> Result<()> {
        self.serialize_f64(number.into())
    }

    fn serialize_f64(self, number: f64) -> Result<()> {
        if number.is_finite() { Ok(()) } else { Err(Error::custom(format!("JSON cannot store {number}"))) }
    }

    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> Result<()> {
        value.serialize(self)
    }

    fn serialize_newtype_struct<T: Serialize + ?Sized>(self, _: &'static str, value: &T) -> Result<()> {
        value.serialize(self)
    }

    fn serialize_newtype_variant<T: Serialize + ?Sized>(
        self,
        _: &'static str,
        _: u32,
        _: &'static str,
        value: &T,
    ) -> Result<()> {
        value.serialize(self.nested(1)?)
    }
}

macro_rules! compound {
    ($($trait:ident { $($method:ident($($type:ty)?);)* })*) => {$(
        impl ser::$trait for Check {
            type Ok = ();
            type Error = Error;

            $(fn $method<T: Serialize + ?Sized>(&mut self, $(_: $type,)? value: &T) -> Result<()> {
                value.serialize(*self)
            })*

            fn end(self) -> Result<()> {
                Ok(())
            }
        }
    )*};
}

compound! {
    SerializeSeq { serialize_element(); }
    SerializeTuple { serialize_element(); }
    SerializeTupleStruct { serialize_field(); }
    SerializeTupleVariant { serialize_field(); }
    SerializeMap { serialize_key(); serialize_value(); }
    SerializeStruct { serialize_field(&'static str); }
    SerializeStructVariant { serialize_field(&'static str); }
}

#[cfg(test)]
mod tests {
    use super::*;

    struct Endless;

    impl Serialize for Endless {
        fn serialize<S: ser::Serializer>(&self, serializer: S) -> std::result::Result<S::Ok, S::Error> {
            serializer
                .collect_seq((0..u32::MAX).inspect(|count| assert!(*count < 100, "too many were visited")))
        }
    }

    #[test]
    fn a_length_is_exact_and_is_counted_only_up_to_its_limit() {
        assert_eq!(
            [len(&[1, 2], 5).ok(), len(&[1, 2], 4).ok(), len(&f64::NAN, 9).ok()],
            [Some(5), None, None]
        );
        assert!(len(&Endless, 100).is_err());
    }
}
