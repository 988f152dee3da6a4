//! gossiperl's REST API, which adds, changes, removes and inspects overlays (clusters). In the table, `O`
//! stands for an overlay's name.
//!
//! | request | credentials | effect |
//! |---|---|---|
//! | `GET /overlays` | REST user | lists the overlay names |
//! | `GET /tokens` | superuser | lists the overlay tokens |
//! | `POST /reconfigure` | superuser | reloads the daemon's configuration |
//! | `POST /overlays/O` | REST user | adds an overlay and returns its token |
//! | `PUT /overlays/O`, `PUT /overlays/O/PROPERTY` | token | changes all settings, or one setting |
//! | `DELETE /overlays/O` | token | removes an overlay |
//! | `GET /configuration/O` | token | returns the settings |
//! | `GET /membership/O`, `GET /subscriptions/O` | token | lists the members or subscriptions |
//! | `GET /statistics/O[/WINDOW]` | token | returns message counts |
//! | `POST /digest/O` | token | publishes a message |

mod access;
mod digests;
mod overlays;

use ovid_agent::time::Time;
use ovid_agent::{HttpRequest, HttpResponse};
use serde_json::{Map, Value, json};

pub(crate) use self::access::Access;
use self::digests::Pairs;
pub(crate) use self::overlays::{Output, Overlays, Saved};
use super::settings::{Settings, SettingsError};

/// The first path segments that belong to this API.
const ROUTES: [&str; 8] = [
    "overlays",
    "tokens",
    "reconfigure",
    "configuration",
    "membership",
    "subscriptions",
    "statistics",
    "digest",
];

/// Whether a request belongs to this API.
pub(crate) fn is_route(request: &HttpRequest) -> bool {
    ROUTES.contains(&request.segments()[0])
}

type Answer = Result<HttpResponse, HttpResponse>;

impl Overlays {
    /// Handles a request. If the request changes the overlays, the caller must execute the resulting
    /// [`Output`]s before it sends the response.
    pub(crate) fn rest(&mut self, now: Time, request: &HttpRequest) -> HttpResponse {
        let mut path = request.segments();
        // gossiperl treats an empty optional segment as absent.
        if path.len() > 1 && path.last() == Some(&"") {
            path.pop();
        }
        let answer = match (&*request.method, &*path) {
            ("GET", ["overlays"]) => self.list(now, request),
            ("GET", ["tokens"]) => self.tokens(now, request),
            ("POST", ["reconfigure"]) => self.reconfigure(now, request),
            ("POST", ["overlays", overlay]) => self.add(now, request, overlay),
            ("PUT", ["overlays", overlay]) => self.replace(now, request, overlay),
            ("PUT", ["overlays", overlay, property]) => self.set(now, request, overlay, property),
            ("DELETE", ["overlays", overlay]) => self.delete(now, request, overlay),
            ("GET", ["configuration", overlay]) => self.configuration(now, request, overlay),
            ("GET", ["membership", overlay]) => self.membership(now, request, overlay),
            ("GET", ["subscriptions", overlay]) => self.subscriptions(now, request, overlay),
            ("GET", ["statistics", overlay]) => self.statistics(now, request, overlay, "total"),
            ("GET", ["statistics", overlay, window]) => self.statistics(now, request, overlay, window),
            ("POST", ["digest", overlay]) => self.digest(now, request, overlay),
            (_, path) => match allowed(path) {
                "" => Err(HttpResponse::error(404, "there is no such page")),
                methods => {
                    Err(HttpResponse::error(405, format!("use {methods}")).with_header("allow", methods))
                }
            },
        };
        answer.into()
    }

    fn list(&mut self, now: Time, request: &HttpRequest) -> Answer {
        self.access.check_rest_user(request)?;
        let overlays = self.names();
        Ok(self.done(now, 200, "overlays", json!({"overlays": overlays})))
    }

    fn tokens(&mut self, now: Time, request: &HttpRequest) -> Answer {
        self.access.check_superuser(request)?;
        let tokens: Vec<Value> = self.tokens_by_name().map(|(name, token)| json!({name: token})).collect();
        Ok(self.done(now, 200, "tokens", json!({"tokens": tokens})))
    }

    fn reconfigure(&mut self, now: Time, request: &HttpRequest) -> Answer {
        self.access.check_superuser(request)?;
        let has_file = self.access.has_file;
        if has_file {
            self.push(Output::Reload);
        }
        let (status, text) = if has_file { (202, "reconfigured") } else { (200, "no_config") };
        Ok(self.done(now, status, "reconfigure", json!({"status": text})))
    }

    fn add(&mut self, now: Time, request: &HttpRequest, overlay: &str) -> Answer {
        self.access.check_rest_user(request)?;
        let properties = object(request)?;
        let id = self.nonces.uuid();
        let settings = Settings::read(overlay, &id, &properties).map_err(|error| refused(&error))?;
        let token = self
            .insert(now, overlay, settings, super::Protocol::Gossiperl)
            .map_err(|error| HttpResponse::error(error.status(), error.to_string()))?;
        let overlays = self.names();
        let answer = self.done(now, 201, "add_overlay", json!({"token": token, "overlays": overlays}));
        Ok(answer.with_header("x-session-token", token))
    }

    fn replace(&mut self, now: Time, request: &HttpRequest, overlay: &str) -> Answer {
        self.check_changeable(request, overlay)?;
        let properties = object(request)?;
        let settings = self
            .authorized(request, overlay)?
            .settings()
            .replaced(&properties)
            .map_err(|error| refused(&error))?;
        self.configure(now, overlay, settings);
        Ok(self.done(now, 200, "reconfigure_overlay", json!({"overlay": overlay})))
    }

    fn set(&mut self, now: Time, request: &HttpRequest, overlay: &str, property: &str) -> Answer {
        self.check_changeable(request, overlay)?;
        let known = self.authorized(request, overlay)?.settings();
        let settings = known.with(property, &request.json()?).map_err(|error| refused(&error))?;
        self.configure(now, overlay, settings);
        let answer = json!({"overlay": overlay, "property": property});
        Ok(self.done(now, 202, "reconfigure_overlay", answer))
    }

    fn delete(&mut self, now: Time, request: &HttpRequest, overlay: &str) -> Answer {
        self.check_changeable(request, overlay)?;
        self.remove(now, overlay);
        let overlays = self.names();
        Ok(self.done(now, 202, "remove_overlay", json!({"overlays": overlays})))
    }

    fn configuration(&mut self, now: Time, request: &HttpRequest, overlay: &str) -> Answer {
        let configuration = self.authorized(request, overlay)?.settings().shown();
        let answer = json!({"overlay": overlay, "configuration": configuration});
        Ok(self.done(now, 200, "configuration", answer))
    }

    fn membership(&mut self, now: Time, request: &HttpRequest, overlay: &str) -> Answer {
        let members = self.authorized(request, overlay)?.members(now);
        let shown = members.into_iter().map(|member| {
            json!({
                "name": member.name,
                "state": member.state.name(),
                "ip": member.address.ip(),
                "port": member.address.port(),
                "heartbeat": member.heartbeat,
            })
        });
        let answer = json!({"overlay": overlay, "membership": shown.collect::<Vec<_>>()});
        Ok(self.done(now, 200, "membership", answer))
    }

    fn subscriptions(&mut self, now: Time, request: &HttpRequest, overlay: &str) -> Answer {
        let subscriptions = self.authorized(request, overlay)?.subscriptions(now);
        let shown = subscriptions.into_iter().map(|subscription| {
            json!({
                "event_type": subscription.event_type,
                "member_name": subscription.member_name,
                "origin": subscription.origin,
                "heartbeat": subscription.heartbeat,
            })
        });
        let answer = json!({"overlay": overlay, "subscriptions": shown.collect::<Vec<_>>()});
        Ok(self.done(now, 200, "subscriptions", answer))
    }

    fn statistics(&mut self, now: Time, request: &HttpRequest, overlay: &str, window: &str) -> Answer {
        let statistics = &self.authorized(request, overlay)?.clients().channel.statistics;
        let counts = statistics.window(now, window).ok_or_else(|| {
            HttpResponse::error(
                412,
                "the time window must be one of total, 1d, 12h, 6h, 3h, 1h, 30m, 10m and 1m",
            )
        })?;
        let ts = self.unix_seconds(now);
        Ok(HttpResponse::json(
            &json!({"overlay": overlay, "window": window, "enabled": true, "statistics": counts, "ts": ts}),
        ))
    }

    /// Builds a success response with the common fields `operation` and `timestamp`.
    fn done(&self, now: Time, status: u16, operation: &str, mut answer: Value) -> HttpResponse {
        answer["operation"] = json!(operation);
        answer["timestamp"] = json!(self.unix_seconds(now));
        HttpResponse::json(&answer).with_status(status)
    }
}

/// The methods allowed for `path`. Empty for an unknown path.
fn allowed(path: &[&str]) -> &'static str {
    match path {
        ["overlays" | "tokens"]
        | ["configuration" | "membership" | "subscriptions" | "statistics", _]
        | ["statistics", _, _] => "GET",
        ["reconfigure"] | ["digest", _] => "POST",
        ["overlays", _] => "POST, PUT, DELETE",
        ["overlays", _, _] => "PUT",
        _ => "",
    }
}

/// Parses the request body as a JSON object, rejecting duplicate keys.
fn object(request: &HttpRequest) -> Result<Map<String, Value>, HttpResponse> {
    let Pairs(pairs) = request.json::<Pairs<Value>>()?;
    let mut object = Map::new();
    for (property, value) in pairs {
        if object.contains_key(&property) {
            return Err(HttpResponse::error(409, format!("{property} is given twice")));
        }
        object.insert(property, value);
    }
    Ok(object)
}

fn refused(error: &SettingsError) -> HttpResponse {
    let status = if matches!(error, SettingsError::NoSeeds(_)) { 412 } else { 409 };
    HttpResponse::error(status, error.to_string())
}
