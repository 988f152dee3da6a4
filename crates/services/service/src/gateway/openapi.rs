//! The `OpenAPI` document of a service, generated from its command, query and reply types.

use ovid_agent::HttpResponse;
use schemars::generate::SchemaSettings;
use serde_json::{Value, json};

use super::http::WAIT_MAX;
use crate::machine::StateMachine;

pub(super) fn document<S: StateMachine>(needs_token: bool) -> HttpResponse {
    let mut settings = SchemaSettings::draft2020_12();
    settings.definitions_path = "/components/schemas".into();
    let mut schemas = settings.into_generator();
    let content = |schema: Value| json!({"application/json": {"schema": schema}});
    let command = content(schemas.subschema_for::<S::Command>().into());
    let query = content(schemas.subschema_for::<S::Query>().into());
    let reply = content(schemas.subschema_for::<S::Reply>().into());
    let error = content(json!({"type": "object", "properties": {"error": {"type": "string"}}}));
    let responses = json!({
        "200": {"description": "The reply", "content": reply},
        "4XX": {"description": "The request was not executed", "content": error},
        "5XX": {"description": "A command may or may not have been applied", "content": error},
    });
    let parameter = |name: &str, at: &str, kind: &str, description: &str| json!({"name": name, "in": at, "schema": {"type": kind}, "description": description, "required": name == "key"});
    let retries = parameter("Idempotency-Key", "header", "string", "A unique value that makes retries safe");
    let wait = format!("Wait this many seconds (at most {}) for the answer to change", WAIT_MAX.as_secs());
    let mut parameters = vec![
        parameter("stale", "query", "boolean", "Accept an outdated answer, which needs no quorum"),
        parameter("wait", "query", "number", &wait),
        parameter("etag", "query", "string", "With `wait`, the query waits until its ETag differs from this"),
    ];
    parameters.extend(S::KEY.map(|_| parameter("key", "query", "string", "The key of the state to read")));
    let has_body = serde_json::from_str::<S::Query>("null").is_err();
    HttpResponse::json(&json!({
        "openapi": "3.1.0",
        "info": {"title": std::any::type_name::<S>(), "version": S::VERSION.to_string()},
        "paths": {
            "/command": {"post": {
                "operationId": "command",
                "parameters": [retries],
                "requestBody": {"required": true, "content": command},
                "responses": responses,
            }},
            "/query": {"post": {
                "operationId": "query",
                "parameters": parameters,
                "requestBody": {"required": has_body, "content": query},
                "responses": responses,
            }},
        },
        "security": if needs_token { json!([{"token": []}]) } else { json!([]) },
        "components": {
            "schemas": schemas.take_definitions(true),
            "securitySchemes": {"token": {"type": "http", "scheme": "bearer"}},
        },
    }))
}
