//! Parameters and columns. Many drivers send and request them in binary, which depends on their type.

use jiff::SignedDuration;
use jiff::civil::{DateTime, datetime};
use postgres_protocol::{Oid, types};

use super::replies::items;
use crate::capture::message_text::as_text;
use crate::capture::protocols::text::{hex, joined, word};
use crate::capture::scanner::Scanner;

pub(super) fn text(value: Option<&[u8]>, oid: Oid, is_binary: bool) -> String {
    let Some(value) = value else { return "NULL".to_owned() };
    let typed = if is_binary { binary(value, oid) } else { None };
    typed.unwrap_or_else(|| match value {
        b"NULL" => "\"NULL\"".to_owned(),
        _ if is_binary && as_text(value).is_none() => format!("\\x{}", hex(value)),
        _ => word(value),
    })
}

/// A position in the write-ahead log.
pub(super) fn lsn(bytes: [u8; 8]) -> String {
    let position = u64::from_be_bytes(bytes);
    format!("{:X}/{:X}", position >> 32, position & 0xffff_ffff)
}

fn binary(value: &[u8], oid: Oid) -> Option<String> {
    let after_epoch = |duration: SignedDuration| EPOCH.checked_add(duration).ok();
    Some(match oid {
        BOOL => types::bool_from_sql(value).ok()?.to_string(),
        INT2 => types::int2_from_sql(value).ok()?.to_string(),
        INT4 => types::int4_from_sql(value).ok()?.to_string(),
        INT8 => types::int8_from_sql(value).ok()?.to_string(),
        OID => types::oid_from_sql(value).ok()?.to_string(),
        FLOAT4 => format!("{:?}", types::float4_from_sql(value).ok()?),
        FLOAT8 => format!("{:?}", types::float8_from_sql(value).ok()?),
        NUMERIC => numeric(value)?,
        DATE => {
            let days = i64::from(types::date_from_sql(value).ok()?);
            after_epoch(SignedDuration::from_hours(24 * days))?.date().to_string()
        }
        TIMESTAMP | TIMESTAMPTZ => {
            let time = after_epoch(SignedDuration::from_micros(types::timestamp_from_sql(value).ok()?))?;
            format!("{time}{}", if oid == TIMESTAMPTZ { "Z" } else { "" })
        }
        UUID => {
            let bytes = types::uuid_from_sql(value).ok()?;
            [0..4, 4..6, 6..8, 8..10, 10..16].map(|group| hex(&bytes[group])).join("-")
        }
        JSONB => word(value.strip_prefix(&[1])?),
        _ if ARRAYS.contains(&oid) => {
            let array = types::array_from_sql(value).ok()?;
            if ARRAYS.contains(&array.element_type()) || items(array.dimensions())?.len() > 1 {
                return None;
            }
            let elements = items(array.values())?.into_iter().map(|it| text(it, array.element_type(), true));
            format!("{{{}}}", joined(elements, ","))
        }
        _ => return None,
    })
}

/// Digits in base 10,000, the first of which has the exponent `weight`.
fn numeric(value: &[u8]) -> Option<String> {
    let mut header = Scanner::new(value, 2);
    let weight = i16::from_be_bytes(header.array()?);
    let sign = match header.big_endian(2)? {
        0 => "",
        0x4000 => "-",
        _ => return None,
    };
    let [0, scale] = header.array()? else { return None };
    let weight = i32::from(i8::try_from(weight).ok()?);
    let digit = |exponent: i32| {
        let index = usize::try_from(weight - exponent).ok();
        let digit = index.and_then(|index| Scanner::new(header.rest(), 2 * index).big_endian(2));
        format!("{:04}", digit.unwrap_or(0))
    };
    let whole: String = (0..=weight).rev().map(digit).collect();
    let fraction: String = (1..=scale.div_ceil(4)).map(|place| digit(-i32::from(place))).collect();
    let point = if scale == 0 { "" } else { "." };
    Some(format!("{sign}{:0>1}{point}{}", whole.trim_start_matches('0'), &fraction[..scale.into()]))
}

const EPOCH: DateTime = datetime(2000, 1, 1, 0, 0, 0, 0);

// The fixed OIDs of the catalog `pg_type`.
const BOOL: Oid = 16;
const INT8: Oid = 20;
const INT2: Oid = 21;
const INT4: Oid = 23;
const OID: Oid = 26;
const FLOAT4: Oid = 700;
const FLOAT8: Oid = 701;
const DATE: Oid = 1082;
const TIMESTAMP: Oid = 1114;
const TIMESTAMPTZ: Oid = 1184;
const NUMERIC: Oid = 1700;
const UUID: Oid = 2950;
const JSONB: Oid = 3802;
/// The arrays of those types, of `text` and of `varchar`.
const ARRAYS: [Oid; 15] =
    [1000, 1005, 1007, 1009, 1015, 1016, 1021, 1022, 1028, 1115, 1182, 1185, 1231, 2951, 3807];
