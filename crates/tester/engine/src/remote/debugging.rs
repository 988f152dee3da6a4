//! The master's requests that stop a run, look into it, and attach a debugger.

use std::sync::atomic::AtomicBool;

use ovid_agent::time::Time;
use serde_json::{Value, json};

use super::messages::{Exec, Request};
use crate::{Attach, Console, Debugger, Debugging, Engine, Look, Moment, NamedHost, Sight};

/// `None` if the request is invalid, or of another kind.
pub(super) fn answer(engine: &mut Engine, request: &Request) -> Option<Value> {
    let parse = |name: &Option<String>| name.as_deref().map(str::parse::<Debugger>).transpose().ok();
    Some(match request {
        Request::Console => {
            if let Some(console) = Console::inherited() {
                engine.set_console(console);
            }
            Value::Null
        }
        Request::LoadAgent { host, debugger } => {
            engine.load_agent(*host, parse(debugger)?);
            Value::Null
        }
        Request::Attach { host, debugger } => {
            engine.attach(*host, &Attach { debugger: parse(debugger)?, ..Attach::default() }).err().into()
        }
        Request::Debugging => {
            let Debugging { agent, was_used, failure } = engine.debugging();
            json!({"agent": agent.map(|it| it.to_string()), "used": was_used, "failure": failure})
        }
        Request::StopAt { moment } => stop_at(engine, moment).err().into(),
        Request::BeginLineLog { renewals_us } => {
            let times = renewals_us.iter().map(|it| Time::from_nanos(it.saturating_mul(1000)));
            engine.begin_line_log(times.collect());
            Value::Null
        }
        Request::EndLineLog => engine.end_line_log().map_or(Value::Null, |steps| {
            let steps = steps.iter().map(|(at, host, lines)| {
                let lines: Vec<_> = lines.iter().map(|(file, number)| (&**file, number)).collect();
                json!([at.as_nanos() / 1000, host, lines])
            });
            steps.collect()
        }),
        Request::StopAtEnd => engine.stop_at_end().err().into(),
        Request::Look { hosts, folder, writes_cores, commands, shell } => {
            let named = |&number| NamedHost { number, name: format!("server {number}"), is_server: true };
            let command = |it: &Exec| (it.host, String::from_utf8_lossy(&it.command.0).into_owned());
            let look = Look {
                hosts: hosts.iter().map(named).collect(),
                folder: folder.path(),
                writes_cores: *writes_cores,
                commands: commands.iter().map(command).collect(),
                shell: *shell,
            };
            let Sight { text, files, error } =
                engine.look(&look, Console::inherited().as_ref(), &AtomicBool::new(false));
            json!({"text": text, "files": files, "error": error})
        }
        _ => return None,
    })
}

fn stop_at(engine: &mut Engine, text: &str) -> Result<(), String> {
    let moment: Moment = text.parse()?;
    let host =
        moment.host().map(|name| name.parse().map_err(|_| format!("`{name}` is not the number of a server")));
    engine.stop_at(&moment, host.transpose()?);
    Ok(())
}
