//! The master's requests for a debugger.

use serde_json::{Value, json};

use super::latin1::path_of;
use crate::{Attach, Console, Debugger, Debugging, Engine};

/// `None` if the request is malformed.
pub(super) fn answer(engine: &mut Engine, name: &str, host: u32, arguments: &[Value]) -> Option<Value> {
    let debugger = arguments.first().and_then(Value::as_str).map(str::parse::<Debugger>).transpose().ok()?;
    Some(match (name, arguments) {
        ("console", []) => {
            if let Some(console) = Console::inherited() {
                engine.set_console(console);
            }
            engine.console().is_some().into()
        }
        ("load_agent", [_]) => {
            engine.load_agent(host, debugger);
            Value::Null
        }
        ("attach", [_, port, sources]) => {
            let port = serde_json::from_value(port.clone()).ok()?;
            engine.attach(host, &Attach { debugger, port, sources: path_of(sources) }).err().into()
        }
        ("debugging", []) => {
            let Debugging { agent, was_used, failure } = engine.debugging();
            json!({"agent": agent.map(|it| it.to_string()), "used": was_used, "failure": failure})
        }
        _ => return None,
    })
}
