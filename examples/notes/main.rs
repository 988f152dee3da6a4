//! A program that uses ovid as a library and adds its own agent: a note store with an HTTP API.
//! `docs/build/agents.md` explains it.

mod broken;
mod scenario;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::process::ExitCode;

use ovid::agent::{
    Agent, Configure, HttpRequest, HttpResponse, HttpSettings, Input, Mistake, NoMessage, Outbox, PortId,
    Registry, Setup,
};
use ovid::time::Time;
use serde::{Deserialize, Serialize};
use utoipa::{OpenApi, ToSchema};

/// A note.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
struct Note {
    text: String,
}

/// The agent type `notes`.
struct Notes {
    http: SocketAddr,
    notes: BTreeMap<String, Note>,
}

impl Configure for Notes {
    fn configure(setup: &mut Setup<'_>) -> Result<Self, Mistake> {
        Ok(Self { http: setup.need_attr("http")?, notes: BTreeMap::new() })
    }
}

impl Agent for Notes {
    type Msg = NoMessage;

    fn handle(&mut self, _: Time, input: Input<'_, NoMessage>, out: &mut Outbox<NoMessage>) {
        if let Input::Start = input {
            out.serve(PortId(1), self.http, HttpSettings::default());
        }
        if let Some(due) = out.due_request(&input) {
            out.respond(due.exchange, answer(self, &due.request, &due.index.to_string()));
        }
    }
}

/// The API description, which the macro generates from the handlers below.
#[derive(OpenApi)]
#[openapi(paths(list, add, read, replace, delete))]
struct Api;

/// Executes a request. If the request creates a note, the note gets the id `new`.
fn answer(notes: &mut Notes, request: &HttpRequest, new: &str) -> Result<HttpResponse, HttpResponse> {
    match (&*request.method, &*request.segments()) {
        ("GET", ["openapi.json"]) => Ok(HttpResponse::openapi(&Api::openapi())),
        ("GET", ["notes"]) => Ok(list(notes)),
        ("POST", ["notes"]) => Ok(add(notes, new, request.json()?)),
        ("GET", ["notes", id]) => Ok(read(notes, id)),
        ("PUT", ["notes", id]) => Ok(replace(notes, id, request.json()?)),
        ("DELETE", ["notes", id]) => Ok(delete(notes, id)),
        _ => Err(HttpResponse::error(404, "no such endpoint")),
    }
}

/// Returns all notes, keyed by id.
#[utoipa::path(get, path = "/notes", responses((status = 200, body = BTreeMap<String, Note>)))]
fn list(notes: &Notes) -> HttpResponse {
    HttpResponse::json(&notes.notes)
}

/// Creates a note, and returns its path in the `location` header.
#[utoipa::path(post, path = "/notes", request_body = Note, responses((status = 201), (status = 400)))]
fn add(notes: &mut Notes, id: &str, note: Note) -> HttpResponse {
    notes.notes.insert(id.to_owned(), note);
    HttpResponse::empty(201).with_header("location", format!("/notes/{id}"))
}

/// Returns one note.
#[utoipa::path(get, path = "/notes/{id}", params(("id" = String, Path)), responses((status = 200, body = Note), (status = 404)))]
fn read(notes: &Notes, id: &str) -> HttpResponse {
    HttpResponse::found(notes.notes.get(id))
}

/// Replaces a note, and returns the previous version.
#[utoipa::path(put, path = "/notes/{id}", params(("id" = String, Path)), request_body = Note, responses((status = 200, body = Note), (status = 404)))]
fn replace(notes: &mut Notes, id: &str, note: Note) -> HttpResponse {
    HttpResponse::found(notes.notes.get_mut(id).map(|former| std::mem::replace(former, note)))
}

/// Deletes a note, and returns it.
#[utoipa::path(delete, path = "/notes/{id}", params(("id" = String, Path)), responses((status = 200, body = Note), (status = 404)))]
fn delete(notes: &mut Notes, id: &str) -> HttpResponse {
    HttpResponse::found(notes.notes.remove(id))
}

fn main() -> ExitCode {
    let registry = Registry::builtin().with::<Notes>("notes");
    ovid::cli::run_with(registry, scenario::all())
}
