//! The master's requests that stop a run and look at it.

use std::path::PathBuf;
use std::sync::atomic::AtomicBool;

use serde_json::{Value, json};

use super::latin1::path_of;
use crate::{Console, Engine, Look, Moment, NamedHost, Sight};

/// `None` if the request is malformed.
pub(super) fn answer(engine: &mut Engine, name: &str, host: u32, arguments: &[Value]) -> Option<Value> {
    Some(match (name, arguments) {
        ("stop_at", [text]) => stop_at(engine, text.as_str()?).err().into(),
        ("stop_at_end", []) => engine.stop_at_end().err().into(),
        ("look", [fields]) => {
            let Sight { text, files, error } =
                engine.look(&look_of(fields)?, Console::inherited().as_ref(), &AtomicBool::new(false));
            json!({"text": text, "files": files, "error": error})
        }
        // The master of 0.4.0 makes these two requests.
        ("cores", [prefix]) => {
            let (prefix, name) =
                (path_of(prefix)?, |path: &PathBuf| path.file_name()?.to_str().map(Value::from));
            match engine.stepper(host).map_or(Ok(Vec::new()), |it| it.write_cores(&prefix)) {
                Ok(paths) => paths.iter().filter_map(name).collect(),
                Err(error) => error.to_string().into(),
            }
        }
        ("stacks", []) => {
            engine.print_stacks(host);
            Value::Null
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

fn look_of(fields: &Value) -> Option<Look> {
    let number = |value: &Value| u32::try_from(value.as_u64()?).ok();
    let host = |value| {
        number(value).map(|number| NamedHost { number, name: format!("server {number}"), is_server: true })
    };
    let command = |it: &Value| Some((number(&it[0])?, path_of(&it[1])?.to_string_lossy().into_owned()));
    Some(Look {
        hosts: fields["hosts"].as_array()?.iter().map(host).collect::<Option<_>>()?,
        folder: path_of(&fields["folder"])?,
        writes_cores: fields["cores"].as_bool()?,
        commands: fields["exec"].as_array()?.iter().map(command).collect::<Option<_>>()?,
        shell: number(&fields["shell"]),
    })
}
