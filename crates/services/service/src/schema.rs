//! Checks a command against the JSON Schema of an earlier version, whose replicas would halt at a command
//! that they cannot deserialize. Only the keywords that `schemars` derives from Serde's rules count.

use serde_json::Value;

use crate::machine::StateMachine;

pub(crate) fn of_commands<S: StateMachine>() -> Value {
    schemars::schema_for!(S::Command).into()
}

pub(crate) fn accepts(schema: &Value, command: &str) -> bool {
    serde_json::from_str(command).is_ok_and(|command| matches(schema, schema, &command, DEPTH_MAX))
}

fn matches(root: &Value, schema: &Value, value: &Value, depth: usize) -> bool {
    let Some(keywords) = schema.as_object().filter(|_| depth > 0) else { return *schema == true };
    let fits = |schema: &Value, value: &Value| matches(root, schema, value, depth - 1);
    let (fields, items) = (value.as_object(), value.as_array());
    let compare = |limit: &Value| value.as_f64()?.partial_cmp(&limit.as_f64()?);
    keywords.iter().all(|(keyword, it)| match keyword.as_str() {
        "$ref" => {
            let target = it.as_str().and_then(|to| to.strip_prefix('#'));
            let target = target.map(|to| percent_encoding::percent_decode_str(to).decode_utf8_lossy());
            target.and_then(|to| root.pointer(&to)).is_some_and(|schema| fits(schema, value))
        }
        "oneOf" | "anyOf" => list(it).iter().any(|schema| fits(schema, value)),
        "allOf" => list(it).iter().all(|schema| fits(schema, value)),
        "const" => it == value,
        "enum" => list(it).contains(value),
        "type" => has_type(value, it) || list(it).iter().any(|name| has_type(value, name)),
        "minimum" => compare(it).is_none_or(std::cmp::Ordering::is_ge),
        "maximum" => compare(it).is_none_or(std::cmp::Ordering::is_le),
        "format" if value.is_number() && it == "int32" => {
            value.as_i64().is_some_and(|n| i32::try_from(n).is_ok())
        }
        "format" if value.is_number() && it == "uint32" => value.as_u64().is_some_and(|n| n >> 32 == 0),
        "format" if value.is_number() && it == "int64" => value.is_i64(),
        "required" => fields
            .is_none_or(|all| list(it).iter().filter_map(Value::as_str).all(|name| all.contains_key(name))),
        "properties" => {
            fields.into_iter().flatten().all(|(name, field)| it.get(name).is_none_or(|it| fits(it, field)))
        }
        // A map with integer keys has one pattern.
        "patternProperties" => fields.into_iter().flatten().all(|(name, field)| {
            name.parse::<i128>().is_ok()
                && it.as_object().into_iter().flatten().all(|(_, it)| fits(it, field))
        }),
        "additionalProperties" if !keywords.contains_key("patternProperties") => {
            let mut others =
                fields.into_iter().flatten().filter(|(name, _)| schema["properties"].get(name).is_none());
            others.all(|(_, field)| fits(it, field))
        }
        "prefixItems" => list(it).iter().zip(list(value)).all(|(schema, item)| fits(schema, item)),
        "items" => list(value).iter().all(|item| fits(it, item)),
        "minItems" => items.is_none_or(|items| Some(items.len() as u64) >= it.as_u64()),
        "maxItems" => items.is_none_or(|items| Some(items.len() as u64) <= it.as_u64()),
        _ => true,
    })
}

fn list(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}

fn has_type(value: &Value, name: &Value) -> bool {
    match value {
        Value::Null => name == "null",
        Value::Bool(_) => name == "boolean",
        Value::Number(number) => name == "number" || name == "integer" && !number.is_f64(),
        Value::String(_) => name == "string",
        Value::Array(_) => name == "array",
        Value::Object(_) => name == "object",
    }
}

/// Ends a cycle of references. One level of a command takes up to four levels of its schema.
const DEPTH_MAX: usize = 4 * crate::json::COMMAND_DEPTH_MAX;

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use schemars::JsonSchema;
    use serde::{Deserialize, Serialize};

    use super::*;

    #[derive(Serialize, Deserialize, JsonSchema)]
    enum Command {
        Stop,
        Push { body: String, level: Option<u8> },
        Move(u32, i32),
        Set(BTreeMap<u64, bool>),
        All(Vec<Command>),
    }

    #[test]
    fn the_schema_accepts_what_serde_accepts() {
        let schema = schemars::schema_for!(Command).into();
        let commands = r#""Stop" "Purge" {"Purge":{}} {"Push":{"body":"a"}} {"Push":{}} {"Push":{"body":1}}
            {"Push":{"body":"a","urgent":true}} {"Push":{"body":"a","level":null}} {"Push":{"body":"a","level":256}}
            {"Move":[1,-1]} {"Move":[-1,1]} {"Move":[4294967296,1]} {"Move":[1,2147483648]} {"Move":[1.5,1]}
            {"Move":[1]} {"Move":[1,1,1]} {"Set":{"1":true}} {"Set":{"a":true}} {"Set":{"1":1}}
            {"All":["Stop",{"All":[]}]} {"All":[{"All":["Purge"]}]}"#;
        for command in commands.split_whitespace() {
            assert_eq!(
                accepts(&schema, command),
                serde_json::from_str::<Command>(command).is_ok(),
                "{command}"
            );
        }
        assert!(!accepts(&serde_json::json!({"$ref": "#"}), "1"));
    }
}
