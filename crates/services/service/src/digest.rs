//! Digests of states and replies, with which replicas are compared.
//!
//! Equal values have the same digest, even if their JSON differs: the order of a hash map or a heap does not
//! count. Nor does a field that is zero or empty, so a new version can add fields to a reply.

use std::any::type_name;
use std::cell::Cell;

use ovid_agent::hash::{chain, fnv, sample};
use serde::Serialize;
use serde::ser::{self, Serializer};
use serde_json::{Error, Result};

use crate::machine::catch;

/// Bounds the work for one digest: of each outermost ordered map, only [`WINDOW_ENTRIES`] entries count.
#[derive(Default)]
pub(crate) struct Window {
    /// The number of entries to skip in each map.
    pub(crate) offset: usize,
    /// Set if a map has entries after the window.
    pub(crate) has_more: Cell<bool>,
    /// The number of values that have been hashed.
    pub(crate) values: Cell<usize>,
}

pub(crate) const WINDOW_ENTRIES: usize = 1024;

/// The digest of all of `value`.
pub(crate) fn of(value: &impl Serialize) -> u64 {
    run(value, Hasher { window: &Window::default(), is_whole: true })
}

pub(crate) fn of_window(value: &impl Serialize, window: &Window) -> u64 {
    run(value, Hasher { window, is_whole: false })
}

/// A value that cannot be serialized is reported when it is stored or sent.
fn run(value: &impl Serialize, hasher: Hasher<'_>) -> u64 {
    catch(|| value.serialize(hasher)).ok().and_then(Result::ok).unwrap_or(0)
}

/// A serializer whose result is a hash. The hash of a value that is zero or empty is 0.
#[derive(Clone, Copy)]
struct Hasher<'w> {
    window: &'w Window,
    /// Whether maps are hashed without regard to the window.
    is_whole: bool,
}

struct Compound<'w> {
    hasher: Hasher<'w>,
    hash: u64,
    /// The hash of the map key whose value follows.
    key: u64,
}

impl<'w> Hasher<'w> {
    fn hash(self, value: &(impl Serialize + ?Sized)) -> Result<u64> {
        self.window.values.set(self.window.values.get() + 1);
        value.serialize(self)
    }

    fn open(self, hash: u64) -> Compound<'w> {
        Compound { hasher: self, hash, key: 0 }
    }
}

/// Whether equal collections of the type `C` iterate in the same order. Serde does not tell, but the name
/// does. A wrong "no" only makes the digest miss a difference in order.
fn is_ordered<C>() -> bool {
    !["Hash", "Heap", "IndexMap", "IndexSet"].iter().any(|word| type_name::<C>().contains(word))
}

macro_rules! hash {
    ($($method:ident($($name:tt: $type:ty),*) => $hash:expr;)*) => {$(
        fn $method(self, $($name: $type),*) -> Result<u64> {
            Ok($hash)
        }
    )*};
}

macro_rules! open {
    ($($method:ident($($name:tt: $type:ty),*) => $hash:expr;)*) => {$(
        fn $method(self, $($name: $type),*) -> Result<Compound<'w>> {
            Ok(self.open($hash))
        }
    )*};
}

fn of_integer(number: i128) -> u64 {
    if number == 0 { 0 } else { sample(&number.to_le_bytes()) }
}

fn of_float(number: f64) -> u64 {
    if number.is_nan() {
        // A snapshot keeps only the sign of a NaN.
        return f64::NAN.copysign(number).to_bits();
    }
    // Adding zero turns -0 into 0, which is equal to it.
    (number + 0.0).to_bits()
}

fn of_bytes(bytes: &[u8]) -> u64 {
    if bytes.is_empty() { 0 } else { sample(bytes) }
}

impl<'w> Serializer for Hasher<'w> {
    type Ok = u64;
    type Error = Error;
    type SerializeSeq = Compound<'w>;
    type SerializeTuple = Compound<'w>;
    type SerializeTupleStruct = Compound<'w>;
    type SerializeTupleVariant = Compound<'w>;
    type SerializeMap = Compound<'w>;
    type SerializeStruct = Compound<'w>;
    type SerializeStructVariant = Compound<'w>;

    hash! {
        serialize_bool(it: bool) => it.into(); serialize_char(it: char) => it.into();
        serialize_str(it: &str) => of_bytes(it.as_bytes()); serialize_bytes(it: &[u8]) => of_bytes(it);
        serialize_i8(it: i8) => of_integer(it.into()); serialize_u8(it: u8) => of_integer(it.into());
        serialize_i16(it: i16) => of_integer(it.into()); serialize_u16(it: u16) => of_integer(it.into());
        serialize_i32(it: i32) => of_integer(it.into()); serialize_u32(it: u32) => of_integer(it.into());
        serialize_i64(it: i64) => of_integer(it.into()); serialize_u64(it: u64) => of_integer(it.into());
        serialize_i128(it: i128) => of_integer(it); serialize_u128(it: u128) => of_integer(it.cast_signed());
        serialize_f32(it: f32) => of_float(it.into()); serialize_f64(it: f64) => of_float(it);
        serialize_none() => 0; serialize_unit() => 0; serialize_unit_struct(_: &'static str) => 0;
        serialize_unit_variant(_: &'static str, _: u32, variant: &'static str) => fnv(variant);
    }

    open! {
        serialize_seq(_: Option<usize>) => 0; serialize_map(_: Option<usize>) => 0;
        serialize_tuple(_: usize) => 0; serialize_tuple_struct(_: &'static str, _: usize) => 0;
        serialize_struct(_: &'static str, _: usize) => 0;
        serialize_tuple_variant(_: &'static str, _: u32, variant: &'static str, _: usize) => fnv(variant);
        serialize_struct_variant(_: &'static str, _: u32, variant: &'static str, _: usize) => fnv(variant);
    }

    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> Result<u64> {
        Ok(chain(0, self.hash(value)?))
    }

    fn serialize_newtype_struct<T: Serialize + ?Sized>(self, _: &'static str, value: &T) -> Result<u64> {
        self.hash(value)
    }

    fn serialize_newtype_variant<T: Serialize + ?Sized>(
        self,
        _: &'static str,
        _: u32,
        variant: &'static str,
        value: &T,
    ) -> Result<u64> {
        Ok(chain(fnv(variant), self.hash(value)?))
    }

    fn collect_seq<I: IntoIterator<Item: Serialize>>(self, items: I) -> Result<u64> {
        let add = if is_ordered::<I>() { chain } else { |sum: u64, item| sum.wrapping_add(chain(0, item)) };
        items.into_iter().try_fold(0, |hash, item| Ok(add(hash, self.hash(&item)?)))
    }

    fn collect_map<K: Serialize, V: Serialize, I: IntoIterator<Item = (K, V)>>(
        self,
        entries: I,
    ) -> Result<u64> {
        let is_cut = !self.is_whole && is_ordered::<I>();
        let (offset, count) = if is_cut { (self.window.offset, WINDOW_ENTRIES) } else { (0, usize::MAX) };
        let (mut entries, mut map) =
            (entries.into_iter().skip(offset), Self { is_whole: self.is_whole || is_cut, ..self }.open(0));
        for (key, value) in entries.by_ref().take(count) {
            ser::SerializeMap::serialize_entry(&mut map, &key, &value)?;
        }
        self.window.has_more.set(self.window.has_more.get() || entries.next().is_some());
        Ok(map.hash)
    }
}

macro_rules! compound {
    ($($trait:ident { $($method:ident($self:ident, $value:ident $(, $name:ident)?) $body:block)* })*) => {$(
        impl ser::$trait for Compound<'_> {
            type Ok = u64;
            type Error = Error;

            $(fn $method<T: Serialize + ?Sized>(&mut $self, $($name: &'static str,)? value: &T) -> Result<()> {
                let $value = $self.hasher.hash(value)?;
                $body;
                Ok(())
            })*

            fn end(self) -> Result<u64> {
                Ok(self.hash)
            }
        }
    )*};
}

compound! {
    SerializeSeq { serialize_element(self, item) { self.hash = chain(self.hash, item) } }
    SerializeTuple { serialize_element(self, item) { self.hash = chain(self.hash, item) } }
    SerializeTupleStruct { serialize_field(self, item) { self.hash = chain(self.hash, item) } }
    SerializeTupleVariant { serialize_field(self, item) { self.hash = chain(self.hash, item) } }
    SerializeMap {
        serialize_key(self, key) { self.key = key }
        serialize_value(self, value) { self.hash = self.hash.wrapping_add(chain(self.key, value)) }
    }
    SerializeStruct { serialize_field(self, value, name) { self.add_field(name, value) } }
    SerializeStructVariant { serialize_field(self, value, name) { self.add_field(name, value) } }
}

impl Compound<'_> {
    fn add_field(&mut self, name: &str, value: u64) {
        if value != 0 {
            self.hash = self.hash.wrapping_add(chain(fnv(name), value));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BinaryHeap};

    use super::*;

    #[test]
    fn order_counts_only_in_ordered_collections() {
        let heap = |items: [u8; 3]| of(&items.into_iter().collect::<BinaryHeap<_>>());
        assert_eq!(heap([1, 2, 3]), heap([3, 1, 2]));
        assert_ne!(heap([1, 2, 3]), heap([1, 2, 4]));
        assert_ne!(of(&vec![1, 2, 3]), of(&vec![3, 1, 2]));
        assert_ne!(of(&vec![0]), of(&vec![0, 0]));
    }

    #[test]
    fn a_nan_has_the_digest_of_its_restored_copy_and_of_earlier_versions() {
        for bits in [0x7FF8 << 48, 0xFFF8 << 48] {
            assert_eq!([bits, bits + 5].map(|bits| of(&f64::from_bits(bits))), [bits; 2]);
        }
    }

    #[test]
    fn a_new_field_counts_once_it_is_used() {
        #[derive(Serialize)]
        struct Old {
            done: u32,
        }
        #[derive(Serialize)]
        struct New {
            dead: u64,
            done: u64,
        }
        let same =
            [(0, 2), (1, 2), (2, 0)].map(|(dead, done)| of(&New { dead, done }) == of(&Old { done: 2 }));
        assert_eq!(same, [true, false, false]);
    }

    #[test]
    fn each_entry_of_a_large_map_is_in_one_window() {
        let map =
            |changed| (0..2 * WINDOW_ENTRIES).map(|key| (key, key == changed)).collect::<BTreeMap<_, _>>();
        let windows = |changed| {
            [0, WINDOW_ENTRIES].map(|offset| {
                let window = Window { offset, ..Window::default() };
                (of_window(&map(changed), &window), window.has_more.get())
            })
        };
        let ([first, second], late) = (windows(usize::MAX), windows(WINDOW_ENTRIES));
        assert!(first == late[0] && second != late[1] && first.1 && !second.1);
    }
}
