//! The stored form of states and scheduled commands, which can always be read again. It is JSON, with two
//! differences from `serde_json`, which writes NaN and infinity as `null` and cannot parse more than 128
//! levels of nesting:
//! - A value with such a number is written as [`MARK`] and the JSON of [`floats`]. Other values stay plain,
//!   so 0.6.0 reads every value that it could have written.
//! - A value that is nested too deeply is rejected.

mod floats;

use std::cell::Cell;
use std::io;

use serde::Serialize;
use serde::de::DeserializeOwned;
use serde::ser::{self, Error as _};
use serde_json::{Deserializer, Error, Result, Value};

use self::floats::Floats;

/// No JSON starts with this byte.
const MARK: u8 = b'~';
/// The nesting limit for a command. It is below the parser's limit, because a state may store part of a
/// command several levels deep.
pub(crate) const COMMAND_DEPTH_MAX: usize = 64;
pub(crate) const DEPTH_MAX: usize = 120;

pub(crate) fn to_string(value: &impl Serialize) -> Result<String> {
    if is_plain(value, DEPTH_MAX)? {
        return serde_json::to_string(value);
    }
    Ok(format!("{}{}", char::from(MARK), serde_json::to_string(&Floats(value))?))
}

/// Reads the result of [`to_string`].
pub(crate) fn from_slice<T: DeserializeOwned>(bytes: &[u8]) -> Result<T> {
    let Some(json) = bytes.strip_prefix(&[MARK]) else { return serde_json::from_slice(bytes) };
    let mut reader = Deserializer::from_slice(json);
    let value = T::deserialize(Floats(&mut reader))?;
    reader.end().map(|()| value)
}

/// Reads the result of [`to_string`] without knowing its type. The tree always has the strings of [`floats`],
/// so that the trees of a state and of its tables can be joined.
pub(crate) fn tree(bytes: &[u8]) -> Result<Value> {
    match bytes.strip_prefix(&[MARK]) {
        Some(json) => serde_json::from_slice(json),
        None => serde_json::to_value(Floats(&serde_json::from_slice::<Value>(bytes)?)),
    }
}

pub(crate) fn to_tree(value: &impl Serialize) -> Result<Value> {
    tree(to_string(value)?.as_bytes())
}

pub(crate) fn from_tree<T: DeserializeOwned>(tree: &Value) -> Result<T> {
    T::deserialize(Floats(tree))
}

/// The length of [`to_string`]'s result. Fails as soon as it exceeds `bytes_max`.
pub(crate) fn len(value: &impl Serialize, bytes_max: usize) -> Result<usize> {
    let mut room = Room(bytes_max);
    serde_json::to_writer(&mut room, value)?;
    if !is_plain(value, DEPTH_MAX)? {
        room = Room(bytes_max.saturating_sub(size_of_val(&MARK)));
        serde_json::to_writer(&mut room, &Floats(value))?;
    }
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

/// Whether all numbers in `value` are finite. Fails if it has more than `depth_max` levels.
pub(crate) fn is_plain(value: &impl Serialize, depth_max: usize) -> Result<bool> {
    let is_finite = Cell::new(true);
    value.serialize(Check { levels_left: depth_max, is_finite: &is_finite })?;
    Ok(is_finite.get())
}

/// A serializer that only inspects.
#[derive(Clone, Copy)]
struct Check<'a> {
    levels_left: usize,
    is_finite: &'a Cell<bool>,
}

impl Check<'_> {
    fn nested(self, levels: usize) -> Result<Self> {
        let left = self.levels_left.checked_sub(levels);
        Ok(Self { levels_left: left.ok_or_else(|| Error::custom("it is nested too deeply"))?, ..self })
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

impl ser::Serializer for Check<'_> {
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
        self.is_finite.set(self.is_finite.get() && number.is_finite());
        Ok(())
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
        impl ser::$trait for Check<'_> {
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
    use std::collections::BTreeMap;

    use serde::Deserialize;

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
            [len(&[1, 2], 5).ok(), len(&[1, 2], 4).ok(), len(&f64::NAN, 11).ok(), len(&f64::NAN, 12).ok()],
            [Some(5), None, None, Some(12)]
        );
        assert!(len(&Endless, 100).is_err());
    }

    #[derive(Debug, Serialize, Deserialize)]
    #[serde(tag = "type")]
    enum Tagged {
        Reading { value: Option<f64>, unit: String },
    }

    #[derive(Debug, Serialize, Deserialize)]
    #[serde(untagged)]
    enum Untagged {
        Text(String),
        Number(f32),
    }

    #[derive(Debug, Serialize, Deserialize)]
    enum Shape {
        Point,
        Circle(f64),
        Line(f32, f32),
        Box { side: f64, id: u128 },
    }

    #[derive(Debug, Serialize, Deserialize)]
    struct Mixed {
        tagged: Tagged,
        shapes: BTreeMap<u8, Shape>,
        #[serde(flatten)]
        rest: BTreeMap<String, Untagged>,
    }

    #[test]
    fn every_number_and_every_string_comes_back() {
        for number in [1.5, -0.0, f32::NAN, -f32::NAN, f32::INFINITY, f32::NEG_INFINITY, 7.038_531e-26] {
            for text in ["NaN", "\0", "\0NaN", "\0\0-inf", "~"].map(str::to_owned) {
                let wide = f64::from(number);
                let shapes = [Shape::Point, Shape::Circle(wide), Shape::Line(number, 0.1)];
                let shapes = shapes.into_iter().chain([Shape::Box { side: wide, id: 7 }]);
                let rest =
                    [(text.clone(), Untagged::Number(0.5)), ("t".into(), Untagged::Text(text.clone()))];
                let value = Mixed {
                    tagged: Tagged::Reading { value: Some(wide), unit: text },
                    shapes: (0..).zip(shapes).collect(),
                    rest: rest.into(),
                };
                let (stored, shown) = (to_string(&value).unwrap(), format!("{value:?}"));
                assert_eq!(stored == serde_json::to_string(&value).unwrap(), number.is_finite());
                assert_eq!(len(&value, 1000).unwrap(), stored.len());
                let copy: Mixed = from_slice(stored.as_bytes()).unwrap();
                assert_eq!((format!("{copy:?}"), to_string(&copy).unwrap()), (shown.clone(), stored));
                if !number.is_finite() {
                    let copy: Mixed = from_tree(&to_tree(&value).unwrap()).unwrap();
                    assert_eq!(format!("{copy:?}"), shown);
                }
            }
        }
        let either: Untagged =
            from_slice(to_string(&Untagged::Number(f32::NAN)).unwrap().as_bytes()).unwrap();
        assert!(matches!(either, Untagged::Number(number) if number.is_nan()));
        assert_eq!(from_tree::<String>(&to_tree(&"\0inf").unwrap()).unwrap(), "\0inf");
    }
}
