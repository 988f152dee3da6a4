//! Publishes a message through gossiperl's REST API (`POST /digest/OVERLAY`). The body has the form `{"TYPE":
//! [{"FIELD": VALUE, "THRIFT-TYPE": ID}, ...]}`.

use std::fmt;
use std::marker::PhantomData;
use std::net::{IpAddr, SocketAddr};

use ovid_agent::time::Time;
use ovid_agent::{HttpRequest, HttpResponse};
use serde::de::{MapAccess, Visitor};
use serde::{Deserialize, Deserializer};
use serde_json::{Value, json};

use super::{Answer, Overlays};
use crate::daemon::gossiperl::clients::{Happened, TEXT_BYTES_MAX, is_client};
use crate::daemon::gossiperl::message::{KINDS, Message, Published};
use crate::daemon::gossiperl::thrift::{self, Kind, Value as _};

/// The entries of a JSON object in their original order, including duplicate keys.
pub(super) struct Pairs<V>(pub Vec<(String, V)>);

impl<'de, V: Deserialize<'de>> Deserialize<'de> for Pairs<V> {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        struct Entries<V>(PhantomData<V>);

        impl<'de, V: Deserialize<'de>> Visitor<'de> for Entries<V> {
            type Value = Pairs<V>;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("an object")
            }

            fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Self::Value, A::Error> {
                let mut pairs = Vec::new();
                while let Some(pair) = map.next_entry()? {
                    pairs.push(pair);
                }
                Ok(Pairs(pairs))
            }
        }

        from.deserialize_map(Entries(PhantomData))
    }
}

#[derive(Deserialize)]
#[serde(untagged)]
enum Entry {
    Fields(Vec<Pairs<Value>>),
    Other(Value),
}

/// A message to publish. If `to` is set, it goes only to that address instead of to all subscribers.
struct Body {
    kind: String,
    payload: Vec<u8>,
    to: Option<SocketAddr>,
}

impl Overlays {
    pub(super) fn digest(&mut self, now: Time, request: &HttpRequest, overlay: &str) -> Answer {
        self.authorized(request, overlay)?;
        let Pairs(entries) = request.json::<Pairs<Entry>>()?;
        let Body { kind, payload, to } = body(entries).map_err(|why| HttpResponse::error(409, why))?;
        let message = Published::new(&kind, &payload, self.nonces.uuid());
        let overlay = self.authorized(request, overlay)?;
        let Some(to) = to else {
            overlay.publish_message(now, &message);
            let by = overlay.settings().member_name.clone();
            overlay.clients().push_happened(Happened::Published { by, message });
            return Ok(HttpResponse::json(&json!({"status": "ok"})).with_status(202));
        };
        let channel = &mut overlay.clients().channel;
        let message = Message::Published(message);
        if is_client(to.ip()) {
            channel.send_to_client(now, to, channel.keys.newest(), &message);
        } else {
            channel.send_to_daemon(now, to, &channel.keys.valid(now), &message);
        }
        Ok(HttpResponse::json(&json!({"status": "ok"})).with_status(202))
    }
}

fn body(entries: Vec<(String, Entry)>) -> Result<Body, String> {
    let (mut message, mut ip, mut port) = (None, None, None);
    for (name, entry) in entries {
        match (&*name, entry) {
            ("recipient_ip", Entry::Other(value)) => {
                let given = value.as_str().and_then(|text| text.parse::<IpAddr>().ok());
                ip = Some(given.ok_or("recipient_ip has to be an IP address")?);
            }
            ("recipient_port", Entry::Other(value)) => {
                let given = value.as_u64().and_then(|port| u16::try_from(port).ok()).filter(|port| *port > 0);
                port = Some(given.ok_or("recipient_port has to be a port")?);
            }
            (_, Entry::Fields(fields)) if message.is_none() => message = Some((name, fields)),
            _ => return Err(format!("{name:.60?} is not expected here")),
        }
    }
    let (kind, fields) = message.ok_or("the body contains no message")?;
    if kind.is_empty() || kind.len() > TEXT_BYTES_MAX || KINDS.contains(&&*kind) {
        return Err(format!("{kind:.60?} is not allowed as a message type"));
    }
    let mut payload = Vec::new();
    for Pairs(field) in fields {
        write_field(&mut payload, &field)?;
    }
    thrift::write_end(&mut payload);
    let to = match (ip, port) {
        (Some(ip), Some(port)) => Some(SocketAddr::new(ip, port)),
        (None, None) => None,
        _ => return Err("recipient_ip and recipient_port must be given together".to_owned()),
    };
    Ok(Body { kind, payload, to })
}

/// Encodes a field, which is given as two JSON entries: `name: value` and `type: id`. Either order is
/// accepted, because some JSON libraries sort keys.
fn write_field(to: &mut Vec<u8>, field: &[(String, Value)]) -> Result<(), String> {
    let [first, second] = field else {
        return Err("each field must have exactly two entries, NAME: VALUE and TYPE: ID".to_owned());
    };
    let typed = |(kind, id): &(String, Value)| {
        Some((kind_of(kind)?, id.as_i64().and_then(|id| i16::try_from(id).ok())?))
    };
    let ((name, value), (kind, id)) = match (typed(first), typed(second)) {
        (_, Some(typed)) => (first, typed),
        (Some(typed), None) => (second, typed),
        (None, None) => {
            let known = "bool, byte, i16, i32, i64, double or string";
            return Err(format!("the field {:.60?} needs an entry TYPE: ID, where TYPE is {known}", first.0));
        }
    };
    thrift::write_header(to, kind, id);
    write_value(to, kind, value).ok_or_else(|| format!("the value of {name:.60?} does not match its type"))
}

fn write_value(to: &mut Vec<u8>, kind: Kind, value: &Value) -> Option<()> {
    match kind {
        Kind::Bool => to.push(u8::from(value.as_bool()?)),
        Kind::Byte => to.extend(i8::try_from(value.as_i64()?).ok()?.to_be_bytes()),
        Kind::I16 => to.extend(i16::try_from(value.as_i64()?).ok()?.to_be_bytes()),
        Kind::I32 => i32::try_from(value.as_i64()?).ok()?.write(to),
        Kind::I64 => value.as_i64()?.write(to),
        Kind::Double => to.extend(value.as_f64()?.to_be_bytes()),
        Kind::String => value.as_str()?.to_owned().write(to),
        Kind::Struct | Kind::Map | Kind::Set | Kind::List => return None,
    }
    Some(())
}

fn kind_of(name: &str) -> Option<Kind> {
    Some(match name {
        "bool" => Kind::Bool,
        "byte" => Kind::Byte,
        "i16" => Kind::I16,
        "i32" => Kind::I32,
        "i64" => Kind::I64,
        "double" => Kind::Double,
        "string" => Kind::String,
        _ => return None,
    })
}
