//! Docker's Engine API, on a port of the test's `localhost`. It is a second front end of the stand-in: each
//! request becomes the verb that the command line would give, and its result becomes JSON.
//!
//! A [`connection`] carries requests. [`creation`] reads the settings of a new container, [`descriptions`]
//! are the objects that clients get, and [`streams`] are the replies that last. [`archives`] carry files, and
//! the [`reaper`] stands in for Ryuk. The reference is `api/swagger.yaml` in moby/moby, for version 1.41.

mod archives;
mod connection;
mod creation;
mod descriptions;
mod reaper;
mod streams;

use std::time::Duration;

use ovid_agent::text::printable;
use ovid_images::container::signal;
use serde_json::{Value, json};

pub(crate) use self::connection::Clients;
use self::connection::{Call, Response};
use self::creation::{labels, text};
use super::creation::{find_source, source, without_tag};
use super::daemon::SIGKILL;
use super::request::{Change, Listing, Names, NetworkVerb, Stop};
use super::{REPLY_TIME, Refusal, Status};
use crate::cluster::mailbox::API_PORT;
use crate::cluster::tasks::Context;
use crate::cluster::{Cluster, FOREVER};
use crate::hosts;

impl Context<'_> {
    pub(crate) async fn serve_api(self) -> anyhow::Result<()> {
        let all = self.cluster().hosts();
        self.cluster().engine.call((), move |engine| {
            all.iter().filter(|&&host| hosts::is_test(host)).for_each(|&host| engine.listen(host, API_PORT));
        });
        loop {
            self.wait(FOREVER, |cluster| !cluster.clients.waiting.is_empty()).await;
            let (client, port) = self.cluster().clients.waiting.pop_front().expect("the wait has ended");
            if port == API_PORT {
                self.spawn(self.clone().serve_client(client));
            } else {
                self.spawn(self.clone().serve_reaper(client, port));
            }
        }
    }

    async fn serve_client(self, client: u64) -> anyhow::Result<()> {
        loop {
            let call = match self.read_call(client).await {
                Ok(Some(call)) => call,
                Ok(None) => break,
                Err(why) => return self.refuse_call(client, "a request", &why),
            };
            // Unlike a command, a request has its effect at the end of its time: a container has only just
            // started when the client hears of it.
            self.sleep_until(self.now() + REPLY_TIME).await;
            self.cluster().settle_containers();
            let line = format!("`{} {}`", call.method, printable(&call.target, ""));
            let response = match self.route(&call).await {
                Ok(Response::Hijacked) => break,
                Ok(response) => response,
                Err(Refusal::Daemon(status, why)) => Response::error(status as u16, &why),
                Err(Refusal::Client(_, why)) => Response::error(Status::ServerError as u16, &why),
                Err(Refusal::Unsupported(why)) => return self.refuse_call(client, &line, &why),
                Err(Refusal::Internal(error)) => return Err(error.context(format!("cannot serve {line}"))),
            };
            self.cluster().respond(client, &response, call.method == "HEAD");
            if call.is_last {
                break;
            }
            self.await_room(client).await;
        }
        self.cluster().hang_up(client);
        Ok(())
    }

    fn refuse_call(&self, client: u64, what: &str, why: &str) -> anyhow::Result<()> {
        let (mut cluster, text) = (self.cluster(), super::cannot_carry_out(what, why));
        cluster.respond(client, &Response::error(501, &text), false);
        cluster.hang_up(client);
        cluster.abandon(text)
    }

    async fn route(&self, call: &Call) -> Result<Response, Refusal> {
        let segments: Vec<_> = call.segments.iter().map(String::as_str).collect();
        match (call.method.as_str(), &segments[..]) {
            ("GET" | "HEAD", ["_ping"]) => Ok(Response::with_body(200, "text/plain", b"OK".to_vec())),
            ("GET", ["version"]) => Ok(Response::json(200, &descriptions::version())),
            ("GET", ["info"]) => Ok(Response::json(200, &self.cluster().describe_daemon())),
            ("POST", ["auth"]) => Ok(Response::json(200, &json!({"Status": "Login Succeeded"}))),
            ("GET", ["containers", "json"]) => self.cluster().summarise_containers(call),
            ("POST", ["containers", "create"]) => self.cluster().create_from(call),
            (_, ["containers", name, rest @ ..]) if *name != "prune" => {
                self.container_call(call, name, rest).await
            }
            ("POST", ["exec", id, "start"]) => self.start_exec(call, id).await,
            ("GET", ["exec", id, "json"]) => self.cluster().describe_exec(id),
            (_, ["images", rest @ ..]) => self.cluster().image_call(call, rest),
            (_, ["networks", rest @ ..]) => self.cluster().network_call(call, rest),
            (_, ["volumes", rest @ ..]) => self.cluster().volume_call(call, rest),
            _ => Err(not_served()),
        }
    }

    async fn container_call(&self, call: &Call, name: &str, rest: &[&str]) -> Result<Response, Refusal> {
        let found = self.cluster().docker.find(name);
        let place = match rest {
            ["logs" | "wait"] => {
                found.or_else(|refusal| self.cluster().find_vanishing(name).ok_or(refusal))?
            }
            _ => found?,
        };
        let (is_up, none) = (self.cluster().is_up(place), Vec::new);
        let timeout =
            call.parameter("t").map(|it| Duration::from_secs(it.parse().unwrap_or(u32::MAX).into()));
        let change = match (call.method.as_str(), rest) {
            ("GET", ["json"]) => return Ok(Response::json(200, &self.cluster().describe_fully(place))),
            ("GET", ["logs"]) | ("POST", ["attach"]) => return self.stream_logs(call, place).await,
            ("POST", ["wait"]) => return self.stream_exit(call, place).await,
            ("POST", ["exec"]) => return self.cluster().create_exec(call, place),
            ("PUT", ["archive"]) => return self.cluster().put_archive(call, place),
            ("GET" | "HEAD", ["archive"]) => return self.cluster().take_archive(call, place),
            ("POST", ["stop"]) if !is_up => return Ok(Response::empty(304)),
            ("POST", ["start"]) => {
                self.cluster().admit_change(&Change::Start(Names { names: none() }), place)?;
                self.start_container(place, "start").await?;
                return Ok(Response::empty(if is_up { 304 } else { 204 }));
            }
            ("POST", ["stop"]) => Change::Stop(Stop { timeout, names: none() }),
            ("POST", ["restart"]) => Change::Restart(Stop { timeout, names: none() }),
            ("POST", ["kill"]) => {
                let number = call.parameter("signal").map_or(Ok(SIGKILL), signal);
                let signal = number
                    .map_err(|why| Refusal::Daemon(Status::BadRequest, format!("Invalid signal: {why}")))?;
                Change::Kill { signal, names: none() }
            }
            ("POST", ["pause"]) => Change::Pause(Names { names: none() }),
            ("POST", ["unpause"]) => Change::Unpause(Names { names: none() }),
            ("DELETE", []) if !call.flag("link") => {
                Change::Rm { force: call.flag("force"), volumes: call.flag("v"), stop: false, names: none() }
            }
            _ => return Err(not_served()),
        };
        self.cluster().admit_change(&change, place)?;
        self.change_containers(&change, &[place]).await?;
        Ok(Response::empty(204))
    }
}

impl Cluster<'_> {
    /// The images exist before the run, and outlast it.
    fn image_call(&mut self, call: &Call, segments: &[&str]) -> Result<Response, Refusal> {
        match (call.method.as_str(), segments) {
            ("GET", ["json"]) => self.summarise_images(call),
            ("GET", [name @ .., "json"]) => {
                let name = name.join("/");
                let source = find_source(self.blueprint, &name)?.ok_or_else(|| no_such_image(&name))?;
                Ok(Response::json(200, &descriptions::image(&name, &source)))
            }
            ("POST", ["create"]) => {
                let name = call.parameter("fromImage").ok_or_else(not_served)?;
                let name = match call.parameter("tag") {
                    Some(digest) if digest.contains(':') => format!("{name}@{digest}"),
                    Some(tag) => format!("{}:{tag}", without_tag(name)),
                    None => name.to_owned(),
                };
                source(self.blueprint, &name)?;
                Ok(Response::json(200, &json!({"status": format!("Status: Image is up to date for {name}")})))
            }
            _ => Err(not_served()),
        }
    }

    fn network_call(&mut self, call: &Call, segments: &[&str]) -> Result<Response, Refusal> {
        let body = call.json()?;
        let container = text(&body["Container"]).unwrap_or_default();
        match (call.method.as_str(), segments) {
            ("GET", []) => return self.summarise_networks(call),
            ("GET", [name]) => {
                let network = self.docker.network(name)?.clone();
                return Ok(Response::json(200, &self.describe_network(&network)));
            }
            ("POST", ["create"]) => return self.create_network_from(&body),
            ("DELETE", [name]) => {
                self.docker.remove_network(name)?;
                return Ok(Response::empty(204));
            }
            ("POST", [name, "connect"]) => self.connect_from(name, container, &body["EndpointConfig"])?,
            ("POST", [name, "disconnect"]) => {
                self.network_verb(NetworkVerb::Disconnect {
                    force: false,
                    network: (*name).into(),
                    container,
                })?;
            }
            _ => return Err(not_served()),
        }
        Ok(Response::empty(200))
    }

    fn volume_call(&mut self, call: &Call, segments: &[&str]) -> Result<Response, Refusal> {
        match (call.method.as_str(), segments) {
            ("GET", []) => {
                let (listing, mut all) = (call.listing()?, Vec::new());
                for volume in &self.docker.volumes {
                    if listing.admits_labelled(&volume.name, &volume.labels)? {
                        all.push(descriptions::volume(volume));
                    }
                }
                Ok(Response::json(200, &json!({"Volumes": all, "Warnings": []})))
            }
            ("GET", [name]) => Ok(Response::json(200, &descriptions::volume(self.docker.volume(name)?))),
            ("POST", ["create"]) => {
                let body = call.json()?;
                creation::check(&body, "Name Labels Driver=local")?;
                let volume = self.docker.create_volume(text(&body["Name"]), labels(&body["Labels"]));
                Ok(Response::json(201, &descriptions::volume(volume)))
            }
            ("DELETE", [name]) => self.docker.remove_volume(name).map(|()| Response::empty(204)),
            _ => Err(not_served()),
        }
    }
}

impl Call {
    /// A filter is a list, or an object whose keys are the list.
    fn listing(&self) -> Result<Listing, Refusal> {
        let filters: serde_json::Map<_, _> = serde_json::from_str(self.parameter("filters").unwrap_or("{}"))
            .map_err(|why| Refusal::Daemon(Status::BadRequest, format!("Invalid filter: {why}")))?;
        let mut filter = Vec::new();
        for (key, values) in filters {
            let keys = values.as_object().into_iter().flat_map(|it| it.keys().cloned());
            filter.extend(keys.chain(creation::words(&values)).map(|value| (key.clone(), value)));
        }
        Ok(Listing { all: self.flag("all"), quiet: false, no_trunc: true, filter, format: None })
    }

    fn json(&self) -> Result<Value, Refusal> {
        if self.body.is_empty() {
            return Ok(Value::Null);
        }
        serde_json::from_slice(&self.body)
            .map_err(|why| Refusal::Daemon(Status::BadRequest, format!("Invalid JSON: {why}")))
    }
}

fn not_served() -> Refusal {
    Refusal::Unsupported("it does not serve this request of the Engine API".to_owned())
}

fn no_such_image(name: &str) -> Refusal {
    Refusal::Daemon(Status::NotFound, format!("No such image: {name}"))
}
