//! The replies that last: logs, the wait for an exit, and the output of `exec`.

use std::time::Duration;

use ovid_agent::time::Time;
use serde_json::json;

use super::super::daemon::id_of;
use super::super::request::Position;
use super::super::{REPLY_TIME, Refusal, Status};
use super::connection::{Call, Exec, Response, head, header};
use super::creation::{check, process};
use super::descriptions::timestamp;
use crate::cluster::tasks::Context;
use crate::cluster::{Cluster, FOREVER};

impl Context<'_> {
    /// Serves `logs`, and `attach`, which may come before the start.
    pub(super) async fn stream_logs(&self, call: &Call, place: usize) -> Result<Response, Refusal> {
        let (client, attaches, streams) = (call.client, call.method == "POST", ["stdout", "stderr"]);
        let follows = call.flag(if attaches { "stream" } else { "follow" });
        let [since_ns, until_ns] = ["since", "until"].map(|it| call.parameter(it).and_then(nanoseconds));
        if !streams.iter().any(|it| call.flag(it)) && !attaches {
            return Err(Refusal::Daemon(
                Status::BadRequest,
                "Invalid parameters: you must choose at least one stream".to_owned(),
            ));
        } else if attaches {
            self.hijack(call).await;
        } else {
            self.cluster().begin_chunks(client, RAW_STREAM);
        }
        let mut tail = call.parameter("tail").and_then(|it| it.parse().ok());
        tail = tail.or((attaches && !call.flag("logs")).then_some(0));
        let (mut position, mut pieces, epoch_ns) = (Position::start_of(place), 0, self.cluster().epoch_ns());
        let host = self.cluster().docker.containers[place].host;
        let is_over = |it: &mut Cluster<'_>| {
            let is_awaited =
                attaches && !it.has_started(place) && it.docker.containers[place].removal.is_none();
            !follows || !it.is_up(place) && !is_awaited || !attaches && it.has_finished(client)
        };
        loop {
            let mut lines = self.cluster().read_lines(&mut position, &mut pieces)?;
            lines.retain(|(at, stream, _)| {
                let ns = epoch_ns + at.as_nanos();
                call.flag(streams[*stream]) && Some(ns) >= since_ns && until_ns.is_none_or(|it| ns <= it)
            });
            lines.drain(..tail.take().map_or(0, |count| lines.len().saturating_sub(count)));
            let mut bytes = Vec::new();
            for (at, stream, line) in lines {
                let prefix = call.flag("timestamps").then(|| timestamp(epoch_ns, at) + " ");
                bytes.extend(frame(stream, &[prefix.unwrap_or_default().as_bytes(), &line].concat()));
            }
            match (bytes.is_empty(), attaches) {
                (true, _) => {}
                (false, true) => self.cluster().send_to(client, bytes),
                (false, false) => self.cluster().send_chunk(client, &bytes),
            }
            if is_over(&mut self.cluster()) {
                return Ok(if attaches { Response::Hijacked } else { Response::Chunked });
            }
            self.wait(FOREVER, |it| it.node(host).pieces.len() > pieces || is_over(it)).await;
        }
    }

    /// The head comes at once, because Go's client waits for it before it starts the container.
    pub(super) async fn stream_exit(&self, call: &Call, place: usize) -> Result<Response, Refusal> {
        self.cluster().begin_chunks(call.client, "application/json");
        let entry = self.cluster().docker.containers[place].clone();
        let is_removed = |it: &mut Cluster<'_>| it.docker.containers[place].removal.is_some();
        match call.parameter("condition") {
            Some("removed") if !entry.recipe.is_some_and(|it| it.removes_itself) => {
                self.wait(FOREVER, is_removed).await;
            }
            Some("removed" | "next-exit") => self.wait(FOREVER, |it| it.is_up(place) || is_removed(it)).await,
            _ => {}
        }
        let reply = json!({"StatusCode": self.await_exit(place).await, "Error": null});
        self.cluster().send_chunk(call.client, format!("{reply}\n").as_bytes());
        Ok(Response::Chunked)
    }

    pub(super) async fn start_exec(&self, call: &Call, id: &str) -> Result<Response, Refusal> {
        let (number, body, client) = (self.cluster().find_exec(id)?, call.json()?, call.client);
        let exec = self.cluster().clients.execs[number].clone();
        if exec.has_started {
            return Err(Refusal::Daemon(
                Status::Conflict,
                format!("Conflict: exec command {id} has already run"),
            ));
        }
        self.cluster().admit_exec(exec.place)?;
        self.cluster().clients.execs[number].has_started = true;
        if body["Detach"] == true {
            let context = self.clone();
            self.spawn(async move { context.run_exec(number, Vec::new()).await.map(drop) });
            return Ok(Response::empty(200));
        }
        self.hijack(call).await;
        if exec.is_attached[0] {
            self.wait(self.now() + INPUT_TIME, |cluster| cluster.has_finished(client)).await;
            if !self.cluster().has_finished(client) {
                return Err(Refusal::Unsupported(
                    "a command starts only when its input has ended".to_owned(),
                ));
            }
        }
        let input = self.cluster().take_received(client);
        for (stream, bytes) in self.run_exec(number, input).await?.iter().enumerate() {
            if exec.is_attached[1 + stream] && !bytes.is_empty() {
                self.cluster().send_to(client, frame(stream, bytes));
            }
        }
        Ok(Response::Hijacked)
    }

    async fn run_exec(&self, number: usize, input: Vec<u8>) -> anyhow::Result<[Vec<u8>; 2]> {
        let Exec { place, process, .. } = self.cluster().clients.execs[number].clone();
        let reply = self.run_process(place, &process, input).await?;
        self.cluster().clients.execs[number].exit_code = Some(reply.status);
        Ok(reply.output)
    }

    /// Python's SDK loses whatever it reads together with the head, so this waits until that has been read.
    async fn hijack(&self, call: &Call) {
        let (client, kind) = (call.client, header("Content-Type", RAW_STREAM));
        let upgrade = head(101, &format!("{kind}Connection: Upgrade\r\nUpgrade: tcp\r\n"));
        self.cluster().send_to(client, if call.wants_upgrade { upgrade } else { head(200, &kind) }.into());
        let end = self.now() + INPUT_TIME;
        while self.now() < end && self.cluster().engine.call(client, move |it| it.has_unread_answer(client)) {
            self.sleep_until(self.now() + REPLY_TIME).await;
        }
    }
}

impl Cluster<'_> {
    pub(super) fn create_exec(&mut self, call: &Call, place: usize) -> Result<Response, Refusal> {
        let body = call.json()?;
        check(
            &body,
            "Cmd Env User WorkingDir AttachStdin AttachStdout AttachStderr DetachKeys Container containerId id",
        )?;
        let process = process(self.docker.containers[place].id.clone(), &body);
        if process.words.len() < 2 {
            return Err(Refusal::Daemon(Status::BadRequest, "No command specified".to_owned()));
        }
        self.check_process(place, &process)?;
        self.admit_exec(place)?;
        let id = id_of(&format!("exec {}", self.clients.execs.len()));
        let response = Response::json(201, &json!({"Id": id}));
        let is_attached = ["AttachStdin", "AttachStdout", "AttachStderr"].map(|key| body[key] == true);
        self.clients.execs.push(Exec {
            id,
            place,
            process,
            is_attached,
            has_started: false,
            exit_code: None,
        });
        Ok(response)
    }

    pub(super) fn describe_exec(&self, id: &str) -> Result<Response, Refusal> {
        let Exec { place, process, has_started, exit_code, .. } = &self.clients.execs[self.find_exec(id)?];
        let description = json!({
            "ID": id,
            "ContainerID": self.docker.containers[*place].id,
            "Running": *has_started && exit_code.is_none(),
            "ExitCode": exit_code,
            "ProcessConfig": {"entrypoint": process.words[1], "arguments": process.words[2..], "tty": false},
        });
        Ok(Response::json(200, &description))
    }

    /// A container that has just removed itself. Docker takes a while for that, and clients rely on it.
    pub(super) fn find_vanishing(&self, id: &str) -> Option<usize> {
        self.docker.containers.iter().position(|it| {
            let is_recent = it.stopped_at.is_some_and(|at| self.engine.now() < at + REMOVAL_TIME);
            it.id == id && is_recent && it.recipe.as_ref().is_some_and(|it| it.removes_itself)
        })
    }

    fn find_exec(&self, id: &str) -> Result<usize, Refusal> {
        let number = self.clients.execs.iter().rposition(|it| it.id == id);
        number.ok_or_else(|| Refusal::Daemon(Status::NotFound, format!("No such exec instance: {id}")))
    }

    /// The new lines of a container in their order, each with its time and its stream. `pieces` counts those
    /// of its host that have been read.
    fn read_lines(
        &mut self,
        position: &mut Position,
        pieces: &mut usize,
    ) -> std::io::Result<Vec<(Time, usize, Vec<u8>)>> {
        let (output, entry) = (self.read_logs(position)?.output, &self.docker.containers[position.place]);
        let (all, mut rest, mut lines) =
            (&self.nodes[&entry.host].pieces, output.each_ref().map(|it| &it[..]), vec![]);
        for piece in
            all[std::mem::replace(pieces, all.len())..].iter().filter(|it| it.start > entry.earlier_starts)
        {
            // Nothing is left for the pieces of a later container.
            let bytes = rest[piece.stream].split_off(..piece.length).unwrap_or_default();
            lines.extend(
                bytes.split_inclusive(|&it| it == b'\n').map(|it| (piece.at, piece.stream, it.to_vec())),
            );
        }
        Ok(lines)
    }
}

/// One frame of the multiplexed stream.
fn frame(stream: usize, bytes: &[u8]) -> Vec<u8> {
    let length = u32::try_from(bytes.len()).expect("output is limited to much less");
    [&[if stream == 0 { 1 } else { 2 }, 0, 0, 0], &length.to_be_bytes(), bytes].concat()
}

/// Reads seconds since 1970, where 0 stands for no limit.
fn nanoseconds(text: &str) -> Option<u64> {
    let time = Duration::try_from_secs_f64(text.parse().ok()?).ok()?;
    time.as_nanos().try_into().ok().filter(|&ns| ns > 0)
}

const RAW_STREAM: &str = "application/vnd.docker.raw-stream";
/// How long a client may take to read a head, or to send a command's input.
const INPUT_TIME: Duration = Duration::from_secs(30);
const REMOVAL_TIME: Duration = Duration::from_secs(1);
