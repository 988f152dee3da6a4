//! Descriptions of APIs in the format `OpenAPI`.

use http::StatusCode;
use serde::Serialize;
use serde_json::Value;

use super::HttpResponse;

impl HttpResponse {
    /// An `OpenAPI` document, such as the crate `utoipa` makes it. The format demands a description of each response. Where there is
    /// none, this adds the usual name of the status.
    pub fn openapi(document: &impl Serialize) -> Self {
        // Only a map whose keys are not strings fails here, and such a type never works.
        let mut document = serde_json::to_value(document).expect("a document that can be written as JSON");
        let paths = document.get_mut("paths").and_then(Value::as_object_mut);
        let operations =
            paths.into_iter().flat_map(|paths| paths.values_mut()).filter_map(Value::as_object_mut);
        for operation in operations.flat_map(|operations| operations.values_mut()) {
            let responses = operation.get_mut("responses").and_then(Value::as_object_mut);
            for (status, response) in responses.into_iter().flatten() {
                let name = StatusCode::from_bytes(status.as_bytes())
                    .ok()
                    .and_then(|status| status.canonical_reason());
                // A reference has no description of its own.
                if let Some(response) =
                    response.as_object_mut().filter(|response| !response.contains_key("$ref"))
                {
                    response.entry("description").or_insert_with(|| name.unwrap_or("A response").into());
                }
            }
        }
        Self::json(&document)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn every_response_of_a_document_has_a_description() {
        let document = |created: &Value, missing: &Value| {
            let responses =
                json!({"201": created, "404": missing, "default": {"$ref": "#/components/responses/x"}});
            json!({"paths": {"/a": {"summary": "A path", "post": {"responses": responses}, "get": {}}}})
        };
        let response = HttpResponse::openapi(&document(&json!({}), &json!({"description": "No such note"})));
        let complete = document(&json!({"description": "Created"}), &json!({"description": "No such note"}));
        assert_eq!(response.read::<Value>().expect("JSON"), complete);
        assert_eq!(HttpResponse::openapi(&json!([1])).body, "[1]");
    }
}
