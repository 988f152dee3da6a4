//! The stand-in for `docker` on the test's hosts. docs/build/docker.md is its manual.
//!
//! A [`request`] travels like one of [`ovid-control`](super::control), and ends in the same controls. The
//! [`daemon`] knows the services of a [`compose`] project, and gives each container of the test's own
//! [`creation`] a spare server. [`lifecycle`] and [`networks`] change them, [`listings`] describe them with a
//! [`template`], and [`output`] has what they print. [`addresses`] change when services start again, and
//! [`copying`] reaches their files, some of which are in [`volumes`]. The [`api`] gives the same to Docker's
//! SDKs.
//!
//! **Invariant.** A request fails only as it would under Docker. Any other that cannot be carried out ends
//! the run without a verdict, because the suite may ignore its status.

mod addresses;
pub(crate) mod api;
mod compose;
mod copying;
mod creation;
pub(crate) mod daemon;
mod lifecycle;
mod listings;
mod networks;
mod output;
mod request;
mod template;
mod volumes;

use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Parser as _;
use ovid_agent::text::printable;

use self::request::{CONTINUE, ContainerVerb, ImageVerb, Prunable, PruneVerb, Request, VERSION};
use super::mailbox::{Caller, DOCKER_NAMES, MISUSED, Reply};
use super::tasks::Context;

/// Why a request is not carried out.
enum Refusal {
    /// Docker's daemon would give this status and message.
    Daemon(Status, String),
    /// Docker's client would give this status and message.
    Client(i32, String),
    /// Docker might carry it out.
    Unsupported(String),
    Internal(anyhow::Error),
}

/// The HTTP status of a refusal in the Engine API.
#[derive(Clone, Copy)]
enum Status {
    BadRequest = 400,
    Forbidden = 403,
    NotFound = 404,
    Conflict = 409,
    ServerError = 500,
}

impl Context<'_> {
    /// Carries out one request. Others may overtake it.
    pub(crate) async fn serve_docker(
        self,
        caller: Caller,
        directory: PathBuf,
        mut words: Vec<String>,
    ) -> anyhow::Result<()> {
        let line = printable(&words.join(" "), "").to_string();
        if words[0] == DOCKER_NAMES[1] && !words.get(1).is_some_and(|verb| verb.starts_with(CONTINUE)) {
            words.insert(1, "compose".to_owned());
        } else if words.get(1..3).is_some_and(|verb| verb == ["image", "rm"]) {
            "rmi".clone_into(&mut words[2]);
        }
        self.cluster().settle_containers();
        let result = match Request::try_parse_from(&words) {
            Ok(request) => self.dispatch(caller, &directory, request).await,
            Err(help) if !help.use_stderr() => Ok(Reply::text(&help.to_string())),
            Err(error) => {
                let text = error.to_string();
                let cause = text.trim_start_matches("error: ").split("\n\n").next().unwrap_or_default();
                Err(Refusal::Unsupported(cause.replace("\n ", "")))
            }
        };
        if !matches!(result, Err(Refusal::Unsupported(_))) {
            self.sleep_until(self.now() + REPLY_TIME).await;
        }
        let mut cluster = self.cluster();
        match result.or_else(Refusal::into_reply) {
            Ok(reply) => Ok(cluster.reply(caller, &reply)?),
            Err(Refusal::Unsupported(why)) => {
                let text = cannot_carry_out(&format!("`{line}`"), &why);
                cluster.reply(caller, &Reply::error(MISUSED, &text))?;
                cluster.abandon(text)
            }
            Err(Refusal::Internal(error)) => Err(error.context(format!("cannot carry out `{line}`"))),
            Err(Refusal::Daemon(..) | Refusal::Client(..)) => unreachable!("these have become replies"),
        }
    }

    async fn dispatch(&self, caller: Caller, directory: &Path, request: Request) -> Result<Reply, Refusal> {
        match request {
            Request::Plain(verb) | Request::Container(Prunable::Other(verb)) => {
                self.container_verb(caller, directory, verb).await
            }
            Request::Network(verb) => self.cluster().network_verb(verb),
            Request::PlainImage(verb) | Request::Image(Prunable::Other(verb)) => self.image_verb(verb),
            Request::Compose(request) => self.compose_verb(caller, directory, request).await,
            Request::ContinueLogs(logs) => self.follow_services(logs).await,
            Request::Image(Prunable::Prune(_)) => Ok(Reply::default()),
            Request::Container(Prunable::Prune(_)) | Request::Volume(_) => {
                let are_volumes = matches!(request, Request::Volume(_));
                self.cluster().prune(!are_volumes, are_volumes);
                Ok(Reply::default())
            }
            Request::System(PruneVerb::Prune(prune)) => {
                self.cluster().prune(true, prune.volumes);
                self.cluster().prune_networks();
                Ok(Reply::default())
            }
            Request::Version => Ok(Reply::lines([format!("Docker {VERSION}")])),
        }
    }

    async fn container_verb(
        &self,
        caller: Caller,
        directory: &Path,
        verb: ContainerVerb,
    ) -> Result<Reply, Refusal> {
        let find = |name: &str| self.cluster().docker.find(name);
        match verb {
            ContainerVerb::Run { detach, create } => self.run_container(&create, detach).await,
            ContainerVerb::Create(create) => {
                let place = self.cluster().create_container(&create, None)?;
                Ok(Reply::lines([&self.cluster().docker.containers[place].id]))
            }
            ContainerVerb::Change(change) => self.change_by_names(&change).await,
            ContainerVerb::Ps(listing) => self.cluster().list_containers(&listing),
            ContainerVerb::Inspect { format, names } => self.cluster().inspect(&names, format.as_ref()),
            ContainerVerb::Logs { follow, tail, name } => {
                let place = find(&name)?;
                self.cluster().container_logs(place, tail, follow)
            }
            ContainerVerb::Exec(exec) => self.exec_in(caller, find(&exec.process.words[0])?, &exec).await,
            ContainerVerb::Wait { name } => Ok(Reply::lines([self.await_exit(find(&name)?).await])),
            ContainerVerb::Port { name, port } => {
                let place = find(&name)?;
                self.cluster().list_ports(place, port)
            }
            ContainerVerb::Cp { source, target, .. } => {
                self.cluster().copy((caller, directory), [&source, &target], |it, name| it.docker.find(name))
            }
            ContainerVerb::Continue(position) => self.follow(position).await,
        }
    }

    /// The images exist before the run, and outlast it.
    fn image_verb(&self, verb: ImageVerb) -> Result<Reply, Refusal> {
        let (names, prefix) = match verb {
            ImageVerb::Build { tag, quiet: true, .. } => (tag, ""),
            ImageVerb::Build { tag, .. } => (tag, "Successfully tagged "),
            ImageVerb::Pull { name } => (vec![name], "Status: Image is up to date for "),
            ImageVerb::Rmi { names, .. } => (names, "Untagged: "),
        };
        for name in &names {
            creation::source(self.blueprint(), name)?;
        }
        Ok(Reply::lines(names.iter().map(|name| format!("{prefix}{}", ovid_images::image::tagged(name)))))
    }
}

impl Refusal {
    /// Suites provoke this with commands such as `docker rm $(docker ps -aq)`.
    fn no_arguments() -> Self {
        Self::Client(1, "docker: this command requires more arguments.".to_owned())
    }

    /// What the test gets, if Docker would refuse too.
    fn into_reply(self) -> Result<Reply, Self> {
        match self {
            Self::Daemon(_, why) => Ok(Reply::error(1, &format!("Error response from daemon: {why}"))),
            Self::Client(status, why) => Ok(Reply::error(status, &why)),
            other => Err(other),
        }
    }
}

impl<E: Into<anyhow::Error>> From<E> for Refusal {
    fn from(error: E) -> Self {
        Self::Internal(error.into())
    }
}

fn cannot_carry_out(what: &str, why: &str) -> String {
    format!(
        "The stand-in for Docker cannot carry out {what}: {}. See docs/build/docker.md.",
        printable(why, "\n")
    )
}

/// Docker is never faster. The last packets of a killed container arrive meanwhile, and a suite that polls
/// lets time pass.
const REPLY_TIME: Duration = Duration::from_millis(20);
