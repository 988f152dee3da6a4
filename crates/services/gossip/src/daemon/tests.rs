//! Tests of whole daemons. [`network`] runs several daemons in a simulated network, and [`host`] feeds inputs
//! directly to a single daemon.

mod host;
mod network;

use std::net::SocketAddr;

use ovid_agent::{Attrs, HttpRequest};
use serde_json::{Value, json};

use super::*;

const KEY: Key = Key::new([1; 32]);
const HTTP_PORT: u16 = 8500;

/// The attributes of the daemon with this number, at its address in a simulated network.
fn attrs(number: u32, join: &[&str]) -> Value {
    json!({
        "name": format!("m{number}"),
        "http": [format!("127.0.0.1:{HTTP_PORT}")],
        "admit_all": true,
        "overlays": [{ "at": format!("10.0.0.{}:7946", number + 1), "key": KEY.to_text(), "join": join }],
    })
}

fn configure(attrs: &Value, seed: u64) -> Gossip {
    let attrs: Attrs = serde_json::from_value(attrs.clone()).expect("an object");
    let mut setup = Setup::new("gossip", &attrs, &[], seed).with_calendar(Calendar::new(1_700_000_000_000));
    Gossip::configure(&mut setup).expect("valid attributes")
}

/// The attribute `services` with this many instances of `web`.
fn instances(count: usize) -> Value {
    let meta = json!({ "about": "a text that makes a few instances too large for a datagram" });
    (0..count)
        .map(|number| json!([{ "id": format!("w{number}"), "name": "web", "meta": meta }, []]))
        .collect()
}

fn index(response: &HttpResponse) -> u64 {
    response.header("x-consul-index").expect("an index").parse().expect("a number")
}

fn put(target: &str, body: &Value) -> HttpRequest {
    HttpRequest::new("PUT", target).with_json(body)
}
