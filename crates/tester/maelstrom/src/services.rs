//! The services that Maelstrom offers to nodes: three key-value stores with different consistency, and a
//! timestamp oracle.
//!
//! - `lin-kv` is linearizable and always returns the latest state.
//! - `seq-kv` is sequentially consistent. A caller may read any state that is no older than the last one it
//!   saw. Updates are applied to the latest state.
//! - `lww-kv` has two replicas that merge their states at random times. The last write wins.
//! - `lin-tso` returns increasing timestamps, starting at 0.

mod eventual;
mod sequential;

use ovid_agent::rng::Rng;
use ovid_agent::sorted::SortedMap;
use serde_json::{Value, json};

use self::eventual::Eventual;
use self::sequential::Sequential;
use super::codes::Code;
use super::message::{Body, Party, Service, body};

pub struct Services {
    rng: Rng,
    linearizable: SortedMap<String, Value>,
    sequential: Sequential,
    eventual: Eventual,
    timestamp: u64,
}

impl Services {
    pub fn new(rng: Rng) -> Self {
        Self {
            rng,
            linearizable: SortedMap::new(),
            sequential: Sequential::default(),
            eventual: Eventual::default(),
            timestamp: 0,
        }
    }

    /// Returns the reply to a request, without `in_reply_to`.
    pub fn handle(&mut self, service: Service, from: Party, request: &Body) -> Body {
        if service == Service::LinTso {
            if request.get("type").and_then(Value::as_str) != Some("ts") {
                return error(Code::NotSupported, "lin-tso supports only ts");
            }
            self.timestamp += 1;
            return body(json!({"type": "ts_ok", "ts": self.timestamp - 1}));
        }
        let request = match Request::read(request) {
            Ok(request) => request,
            Err(refusal) => return refusal,
        };
        match service {
            Service::LinKv | Service::LinTso => {
                let (answer, written) = request.apply(self.linearizable.get(&request.key));
                if let Some(value) = written {
                    self.linearizable.insert(request.key, value);
                }
                answer
            }
            Service::SeqKv => self.sequential.handle(from, request, &mut self.rng),
            Service::LwwKv => self.eventual.handle(request, &mut self.rng),
        }
    }
}

/// A request to a store. Any JSON value can be a key.
struct Request {
    key: String,
    action: Action,
}

enum Action {
    Read,
    Write(Value),
    Cas { from: Value, to: Value, create: bool },
}

impl Request {
    fn read(request: &Body) -> Result<Self, Body> {
        // As in Maelstrom, a missing field is null. Many JSON encoders omit fields that are null.
        let field = |name: &str| request.get(name).cloned().unwrap_or_default();
        let kind = request.get("type").and_then(Value::as_str).unwrap_or_default();
        let action = match kind {
            "read" => Action::Read,
            "write" => Action::Write(field("value")),
            "cas" => Action::Cas {
                from: field("from"),
                to: field("to"),
                create: !matches!(field("create_if_not_exists"), Value::Null | Value::Bool(false)),
            },
            _ => {
                return Err(error(
                    Code::NotSupported,
                    &format!("a store supports read, write and cas, not {kind}"),
                ));
            }
        };
        Ok(Self { key: field("key").to_string(), action })
    }

    /// Applies the request to the key's `current` value. Returns the reply and the new value, if any.
    fn apply(&self, current: Option<&Value>) -> (Body, Option<Value>) {
        match (&self.action, current) {
            (Action::Read, Some(value)) => (body(json!({"type": "read_ok", "value": value})), None),
            (Action::Write(value), _) => (body(json!({"type": "write_ok"})), Some(value.clone())),
            (Action::Cas { from, to, .. }, Some(value)) if from == value => {
                (body(json!({"type": "cas_ok"})), Some(to.clone()))
            }
            (Action::Cas { from, .. }, Some(value)) => {
                (error(Code::PreconditionFailed, &format!("current value {value} is not {from}")), None)
            }
            (Action::Cas { to, create: true, .. }, None) => {
                (body(json!({"type": "cas_ok"})), Some(to.clone()))
            }
            (Action::Read | Action::Cas { .. }, None) => {
                (error(Code::KeyDoesNotExist, "key does not exist"), None)
            }
        }
    }
}

/// Builds the body of an error reply.
pub fn error(code: Code, text: &str) -> Body {
    body(json!({"type": "error", "code": code.number(), "text": text}))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ask(services: &mut Services, service: Service, from: u32, request: Value) -> Value {
        services.handle(service, Party::Node(from), &body(request)).into()
    }

    fn services() -> Services {
        Services::new(Rng::new(1))
    }

    #[test]
    fn a_store_answers_with_the_codes_of_maelstrom() {
        let mut services = services();
        let mut code = |service, request| ask(&mut services, service, 1, request)["code"].clone();
        for service in [Service::LinKv, Service::SeqKv] {
            assert_eq!(code(service, json!({"type": "read", "key": "a"})), 20);
            assert_eq!(code(service, json!({"type": "cas", "key": "a", "from": 0, "to": 1})), 20);
            let create = json!({"type": "cas", "key": "a", "from": 0, "to": 1, "create_if_not_exists": true});
            assert_eq!(code(service, create.clone()), Value::Null);
            assert_eq!(code(service, create), 22);
            assert_eq!(code(service, json!({"type": "delete", "key": "a"})), 10);
        }
        assert_eq!(code(Service::LinTso, json!({"type": "read", "key": "a"})), 10);
    }

    #[test]
    fn a_missing_field_is_null() {
        for service in [Service::LinKv, Service::SeqKv] {
            let mut services = services();
            let mut reply = |request| ask(&mut services, service, 1, request);
            let create = json!({"type": "cas", "key": "a", "to": 1, "create_if_not_exists": true});
            assert_eq!(reply(create.clone())["type"], "cas_ok");
            assert_eq!(reply(create.clone())["code"], 22);
            assert_eq!(reply(json!({"type": "write", "key": "a"}))["type"], "write_ok");
            assert_eq!(reply(json!({"type": "read", "key": "a"})), json!({"type": "read_ok", "value": null}));
            assert_eq!(reply(create)["type"], "cas_ok");
        }
    }

    #[test]
    fn timestamps_count_from_zero() {
        let mut services = services();
        for expected in 0..3 {
            assert_eq!(ask(&mut services, Service::LinTso, 1, json!({"type": "ts"}))["ts"], expected);
        }
    }

    #[test]
    fn keys_of_different_types_are_different() {
        let mut services = services();
        ask(&mut services, Service::LinKv, 1, json!({"type": "write", "key": 1, "value": "number"}));
        ask(&mut services, Service::LinKv, 1, json!({"type": "write", "key": "1", "value": "string"}));
        let read = ask(&mut services, Service::LinKv, 1, json!({"type": "read", "key": 1}));
        assert_eq!(read["value"], "number");
    }

    /// Returns the values that node 2 reads while node 1 writes 0, 1, 2, ...
    fn reads_of_another(service: Service) -> Vec<i64> {
        let mut services = services();
        let mut reads = Vec::new();
        for value in 0..200 {
            ask(&mut services, service, 1, json!({"type": "write", "key": "a", "value": value}));
            // The reader is sometimes idle for so long that the store no longer retains the state that it saw
            // last.
            if value % 50 < 10 {
                let read = ask(&mut services, service, 2, json!({"type": "read", "key": "a"}));
                reads.push(read["value"].as_i64().unwrap_or(-1));
            }
        }
        reads
    }

    #[test]
    fn a_sequential_store_shows_old_states_but_never_goes_back() {
        let reads = reads_of_another(Service::SeqKv);
        assert!(reads.is_sorted(), "{reads:?}");
        assert_ne!(reads, reads_of_another(Service::LinKv), "some reads are old");
    }

    #[test]
    fn own_writes_are_seen_in_a_sequential_store() {
        let mut services = services();
        for value in 0..50 {
            ask(
                &mut services,
                Service::SeqKv,
                value % 2,
                json!({"type": "write", "key": "a", "value": value}),
            );
            let read = ask(&mut services, Service::SeqKv, value % 2, json!({"type": "read", "key": "a"}));
            assert_eq!(read["value"], value);
        }
    }

    #[test]
    fn reads_of_an_eventual_store_can_go_back_but_converge() {
        let reads = reads_of_another(Service::LwwKv);
        assert!(!reads.is_sorted(), "{reads:?}");
        let mut services = services();
        for value in 0..20 {
            ask(&mut services, Service::LwwKv, 1, json!({"type": "write", "key": value % 3, "value": value}));
        }
        let mut read =
            || ask(&mut services, Service::LwwKv, 1, json!({"type": "read", "key": 1}))["value"].clone();
        let settled: Vec<Value> = (0..200).map(|_| read()).skip(100).collect();
        assert!(settled.windows(2).all(|pair| pair[0] == pair[1]), "{settled:?}");
    }
}
