//! The `echo` and `unique-ids` workloads.

use ovid_agent::rng::Rng;
use ovid_checkers::history::{Operation, Verdict};
use ovid_checkers::workloads as checkers;
use serde::Deserialize;
use serde_json::{Value, json};

use super::{Answered, Client, Workload, field};
use crate::message::{Body, body};

pub struct Echo;

impl Workload for Echo {
    type Call = Value;
    type Answer = Value;

    fn call(&mut self, _client: Client, rng: &mut Rng) -> Option<Value> {
        Some(format!("Please echo {}", rng.below(128)).into())
    }

    fn body(&self, call: &Value) -> Body {
        body(json!({"type": "echo", "echo": call}))
    }

    fn answer(&self, _call: &Value, reply: &Answered<'_>) -> Result<Value, String> {
        field(reply, "echo", "a copy of the request's field", |echo| Some(echo.clone()))
    }

    fn is_read(&self, _call: &Value) -> bool {
        true
    }

    fn check(&self, history: &[Operation<Value, Value>], _present: &[u32]) -> Verdict {
        checkers::echo(history)
    }
}

pub struct UniqueIds;

impl Workload for UniqueIds {
    type Call = ();
    type Answer = Value;

    fn call(&mut self, _client: Client, _rng: &mut Rng) -> Option<()> {
        Some(())
    }

    fn body(&self, (): &()) -> Body {
        body(json!({"type": "generate"}))
    }

    fn answer(&self, (): &(), reply: &Answered<'_>) -> Result<Value, String> {
        let id = field(reply, "id", "any value", |id| Some(id.clone()))?;
        // Read a number wider than 64 bits, such as a UUID, from the raw line. As a float it would be
        // rounded, and distinct IDs could then compare equal.
        Ok(if id.is_f64() { whole_id(reply.line).map_or(id, |digits| digits.to_string().into()) } else { id })
    }

    fn is_read(&self, (): &()) -> bool {
        true
    }

    fn check(&self, history: &[Operation<(), Value>], _present: &[u32]) -> Verdict {
        checkers::unique_ids(history)
    }
}

fn whole_id(line: &[u8]) -> Option<u128> {
    #[derive(Deserialize)]
    struct Line {
        body: Reply,
    }
    #[derive(Deserialize)]
    struct Reply {
        id: u128,
    }
    serde_json::from_slice::<Line>(line).ok().map(|line| line.body.id)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_of_128_bits_keep_their_digits() {
        let ids = ["340282366920938463463374607431768211454", "340282366920938463463374607431768211455"];
        let read = ids.map(|id| {
            let line = format!(r#"{{"src":"n1","dest":"c1","body":{{"type":"generate_ok","id":{id}}}}}"#);
            let parsed: Value = serde_json::from_str(&line).expect("JSON");
            let reply = Answered { body: &body(parsed["body"].clone()), line: line.as_bytes() };
            UniqueIds.answer(&(), &reply).expect("an ID")
        });
        assert_eq!(read, ids);
    }
}
