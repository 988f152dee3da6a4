//! Adapters that carry NaN and infinity through JSON, as the strings `"\0NaN"`, `"\0-NaN"`, `"\0inf"` and
//! `"\0-inf"`. A real string of that form gets one more leading NUL.
//!
//! The conversion must not depend on the expected type, because serde reads a tagged enum or a flattened
//! struct before it knows the types of the fields. Map keys and the names of variants pass unchanged.

use std::fmt;

use serde::de::{self, DeserializeSeed, Deserializer, Visitor};
use serde::ser::{self, Serialize, Serializer};

/// Wraps a value, or any of serde's traits, so that everything below it is converted.
pub(super) struct Floats<T>(pub(super) T);

const NAMES: [(&str, f64); 4] =
    [("NaN", f64::NAN), ("-NaN", -f64::NAN), ("inf", f64::INFINITY), ("-inf", f64::NEG_INFINITY)];

/// The number that `text` names after one or more NULs.
fn named(text: &str) -> Option<f64> {
    let name = text.strip_prefix('\0')?.trim_start_matches('\0');
    NAMES.iter().find(|(known, _)| *known == name).map(|(_, number)| *number)
}

// Writing

impl<T: Serialize + ?Sized> Serialize for Floats<&T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.0.serialize(Floats(serializer))
    }
}

macro_rules! write_unchanged {
    ($($method:ident($($name:ident: $type:ty),*);)*) => {$(
        fn $method(self, $($name: $type),*) -> Result<S::Ok, S::Error> {
            self.0.$method($($name),*)
        }
    )*};
}

macro_rules! write_nested {
    ($($method:ident($($name:ident: $type:ty),*);)*) => {$(
        fn $method<T: Serialize + ?Sized>(self, $($name: $type,)* value: &T) -> Result<S::Ok, S::Error> {
            self.0.$method($($name,)* &Floats(value))
        }
    )*};
}

macro_rules! open {
    ($($method:ident($($name:ident: $type:ty),*) -> $compound:ident;)*) => {$(
        type $compound = Floats<S::$compound>;

        fn $method(self, $($name: $type),*) -> Result<Self::$compound, S::Error> {
            self.0.$method($($name),*).map(Floats)
        }
    )*};
}

impl<S: Serializer> Serializer for Floats<S> {
    type Ok = S::Ok;
    type Error = S::Error;

    write_unchanged! {
        serialize_bool(it: bool); serialize_char(it: char); serialize_bytes(it: &[u8]);
        serialize_i8(it: i8); serialize_i16(it: i16); serialize_i32(it: i32); serialize_i64(it: i64);
        serialize_u8(it: u8); serialize_u16(it: u16); serialize_u32(it: u32); serialize_u64(it: u64);
        serialize_i128(it: i128); serialize_u128(it: u128);
        serialize_none(); serialize_unit(); serialize_unit_struct(name: &'static str);
        serialize_unit_variant(name: &'static str, index: u32, variant: &'static str);
    }

    write_nested! {
        serialize_some(); serialize_newtype_struct(name: &'static str);
        serialize_newtype_variant(name: &'static str, index: u32, variant: &'static str);
    }

    open! {
        serialize_seq(len: Option<usize>) -> SerializeSeq;
        serialize_map(len: Option<usize>) -> SerializeMap;
        serialize_tuple(len: usize) -> SerializeTuple;
        serialize_struct(name: &'static str, len: usize) -> SerializeStruct;
        serialize_tuple_struct(name: &'static str, len: usize) -> SerializeTupleStruct;
        serialize_tuple_variant(name: &'static str, index: u32, variant: &'static str, len: usize)
            -> SerializeTupleVariant;
        serialize_struct_variant(name: &'static str, index: u32, variant: &'static str, len: usize)
            -> SerializeStructVariant;
    }

    /// The reader parses every number as an `f64`, and the shortest text of an `f32` would be rounded twice.
    fn serialize_f32(self, number: f32) -> Result<S::Ok, S::Error> {
        self.serialize_f64(number.into())
    }

    fn serialize_f64(self, number: f64) -> Result<S::Ok, S::Error> {
        if number.is_finite() {
            return self.0.serialize_f64(number);
        }
        let sign = if number.is_sign_negative() { "-" } else { "" };
        self.0.serialize_str(&format!("\0{sign}{}", number.abs()))
    }

    fn serialize_str(self, text: &str) -> Result<S::Ok, S::Error> {
        match named(text) {
            Some(_) => self.0.serialize_str(&format!("\0{text}")),
            None => self.0.serialize_str(text),
        }
    }
}

macro_rules! compound {
    ($($trait:ident::$method:ident($($name:ident)?) $({ $more:item })?;)*) => {$(
        impl<S: ser::$trait> ser::$trait for Floats<S> {
            type Ok = S::Ok;
            type Error = S::Error;

            fn $method<T: Serialize + ?Sized>(
                &mut self,
                $($name: &'static str,)?
                value: &T,
            ) -> Result<(), S::Error> {
                self.0.$method($($name,)? &Floats(value))
            }

            $($more)?

            fn end(self) -> Result<S::Ok, S::Error> {
                self.0.end()
            }
        }
    )*};
}

compound! {
    SerializeSeq::serialize_element();
    SerializeTuple::serialize_element();
    SerializeTupleStruct::serialize_field();
    SerializeTupleVariant::serialize_field();
    SerializeStruct::serialize_field(name);
    SerializeStructVariant::serialize_field(name);
    SerializeMap::serialize_value() {
        fn serialize_key<T: Serialize + ?Sized>(&mut self, key: &T) -> Result<(), S::Error> {
            self.0.serialize_key(key)
        }
    };
}

// Reading

macro_rules! read {
    ($($method:ident($($name:ident: $type:ty),*);)*) => {$(
        fn $method<V: Visitor<'de>>(self, $($name: $type,)* visitor: V) -> Result<V::Value, Self::Error> {
            self.0.$method($($name,)* Floats(visitor))
        }
    )*};
}

impl<'de, D: Deserializer<'de>> Deserializer<'de> for Floats<D> {
    type Error = D::Error;

    read! {
        deserialize_any(); deserialize_ignored_any(); deserialize_identifier(); deserialize_option();
        deserialize_bool(); deserialize_char(); deserialize_str(); deserialize_string(); deserialize_unit();
        deserialize_i8(); deserialize_i16(); deserialize_i32(); deserialize_i64(); deserialize_i128();
        deserialize_u8(); deserialize_u16(); deserialize_u32(); deserialize_u64(); deserialize_u128();
        deserialize_bytes(); deserialize_byte_buf(); deserialize_seq(); deserialize_map();
        deserialize_unit_struct(name: &'static str); deserialize_newtype_struct(name: &'static str);
        deserialize_tuple(len: usize); deserialize_tuple_struct(name: &'static str, len: usize);
        deserialize_struct(name: &'static str, fields: &'static [&'static str]);
        deserialize_enum(name: &'static str, variants: &'static [&'static str]);
    }

    fn deserialize_f32<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, D::Error> {
        self.deserialize_any(visitor)
    }

    fn deserialize_f64<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, D::Error> {
        self.deserialize_any(visitor)
    }
}

macro_rules! visit_unchanged {
    ($($method:ident($($name:ident: $type:ty)?);)*) => {$(
        fn $method<E: de::Error>(self, $($name: $type)?) -> Result<V::Value, E> {
            self.0.$method($($name)?)
        }
    )*};
}

macro_rules! visit_nested {
    ($($method:ident($trait:ident);)*) => {$(
        fn $method<A: de::$trait<'de>>(self, inner: A) -> Result<V::Value, A::Error> {
            self.0.$method(Floats(inner))
        }
    )*};
}

/// Serde's defaults forward the narrower numbers and the other kinds of strings and bytes to these methods.
impl<'de, V: Visitor<'de>> Visitor<'de> for Floats<V> {
    type Value = V::Value;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.expecting(f)
    }

    visit_unchanged! {
        visit_bool(it: bool); visit_f64(it: f64); visit_bytes(it: &[u8]); visit_none(); visit_unit();
        visit_i64(it: i64); visit_i128(it: i128); visit_u64(it: u64); visit_u128(it: u128);
    }

    visit_nested! {
        visit_some(Deserializer); visit_newtype_struct(Deserializer);
        visit_seq(SeqAccess); visit_map(MapAccess); visit_enum(EnumAccess);
    }

    fn visit_str<E: de::Error>(self, text: &str) -> Result<V::Value, E> {
        match named(text) {
            Some(_) if text.starts_with("\0\0") => self.0.visit_str(&text[1..]),
            Some(number) => self.0.visit_f64(number),
            None => self.0.visit_str(text),
        }
    }

    fn visit_borrowed_str<E: de::Error>(self, text: &'de str) -> Result<V::Value, E> {
        if named(text).is_some() { self.visit_str(text) } else { self.0.visit_borrowed_str(text) }
    }
}

impl<'de, S: DeserializeSeed<'de>> DeserializeSeed<'de> for Floats<S> {
    type Value = S::Value;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<S::Value, D::Error> {
        self.0.deserialize(Floats(deserializer))
    }
}

impl<'de, A: de::SeqAccess<'de>> de::SeqAccess<'de> for Floats<A> {
    type Error = A::Error;

    fn next_element_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>, A::Error> {
        self.0.next_element_seed(Floats(seed))
    }
}

impl<'de, A: de::MapAccess<'de>> de::MapAccess<'de> for Floats<A> {
    type Error = A::Error;

    fn next_key_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>, A::Error> {
        self.0.next_key_seed(seed)
    }

    fn next_value_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<S::Value, A::Error> {
        self.0.next_value_seed(Floats(seed))
    }
}

impl<'de, A: de::EnumAccess<'de>> de::EnumAccess<'de> for Floats<A> {
    type Error = A::Error;
    type Variant = Floats<A::Variant>;

    fn variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<(S::Value, Self::Variant), A::Error> {
        self.0.variant_seed(seed).map(|(name, variant)| (name, Floats(variant)))
    }
}

impl<'de, A: de::VariantAccess<'de>> de::VariantAccess<'de> for Floats<A> {
    type Error = A::Error;

    read! { tuple_variant(len: usize); struct_variant(fields: &'static [&'static str]); }

    fn unit_variant(self) -> Result<(), A::Error> {
        self.0.unit_variant()
    }

    fn newtype_variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<S::Value, A::Error> {
        self.0.newtype_variant_seed(Floats(seed))
    }
}
