//! What containers print: `logs`, `exec`, and `run` in the foreground.

use std::fs::File;
use std::io::{self, Read as _, Seek as _, SeekFrom};
use std::time::Duration;

use ovid_images::SECONDS_MAX;

use super::daemon::{Entry, code_of};
use super::request::{Exec, Position, Process, ServiceLogs};
use super::{Refusal, Status};
use crate::cluster::Cluster;
use crate::cluster::mailbox::{Caller, Reply};
use crate::cluster::tasks::Context;

impl Context<'_> {
    pub(super) async fn exec_in(&self, caller: Caller, place: usize, exec: &Exec) -> Result<Reply, Refusal> {
        if exec.process.words.len() < 2 {
            return Err(Refusal::no_arguments());
        }
        self.cluster().check_process(place, &exec.process)?;
        let input = if exec.interactive { self.cluster().take_input(caller)? } else { Some(Vec::new()) };
        let Some(input) = input else { return Ok(Reply::with_input()) };
        self.cluster().admit_exec(place)?;
        Ok(self.run_process(place, &exec.process, input).await?)
    }

    pub(super) async fn run_process(
        &self,
        place: usize,
        process: &Process,
        input: Vec<u8>,
    ) -> anyhow::Result<Reply> {
        let mut command = ovid_engine::Command::new(process.words[1..].iter().map(Into::into).collect());
        command.environment = process.env.iter().map(|(name, value)| (name.into(), value.into())).collect();
        command.user.clone_from(&process.user);
        command.directory = process.workdir.as_ref().map(Into::into);
        command.input = input;
        let host = self.cluster().docker.containers[place].host;
        let execution =
            self.exec(host, &command, Duration::from_secs(SECONDS_MAX)).await?.unwrap_or_default();
        self.cluster().seen.has_container_output = true;
        Ok(Reply { status: code_of(execution.status), output: execution.output, next: None })
    }

    /// Like [`Self::follow`], for the services of a project.
    pub(super) async fn follow_services(&self, mut logs: ServiceLogs) -> Result<Reply, Refusal> {
        let count = self.blueprint().compose.as_ref().map_or(0, |it| it.services.len());
        if logs.positions.iter().any(|it| it.place >= count) {
            return Err(Refusal::Unsupported("this verb is only for the stand-in itself".to_owned()));
        }
        loop {
            let reply = self.cluster().service_logs(&mut logs, None, true)?;
            if reply.next.is_none() || !reply.output[0].is_empty() {
                return Ok(reply);
            }
            self.sleep_until(self.now() + FOLLOW_INTERVAL).await;
        }
    }

    /// Replies when the container has printed more, or has stopped.
    pub(super) async fn follow(&self, mut position: Position) -> Result<Reply, Refusal> {
        let place = position.place;
        if place >= self.cluster().docker.containers.len() {
            return Err(Refusal::Unsupported("this verb is only for the stand-in itself".to_owned()));
        }
        loop {
            let mut reply = self.cluster().read_logs(&mut position)?;
            if reply.next.is_none() && position.is_attached {
                reply.status = self.cluster().exit_code(place);
            }
            if reply.next.is_none() || reply.output.iter().any(|it| !it.is_empty()) {
                return Ok(reply);
            }
            self.wait(self.now() + FOLLOW_INTERVAL, |cluster| !cluster.is_up(place)).await;
        }
    }
}

impl Cluster<'_> {
    pub(super) fn check_process(&self, place: usize, process: &Process) -> Result<(), Refusal> {
        if process.user.is_some() && self.container(self.docker.containers[place].host).is_none() {
            return Err(Refusal::Unsupported("--user needs an image, not a command".to_owned()));
        }
        Ok(())
    }

    pub(super) fn admit_exec(&mut self, place: usize) -> Result<(), Refusal> {
        let Entry { host, id, name, removal, .. } = self.docker.containers[place].clone();
        if removal.is_some() || !self.is_running(host) {
            Err(Refusal::Daemon(Status::Conflict, format!("Container {id} is not running")))
        } else if self.orders(host).is_paused {
            Err(Refusal::Daemon(
                Status::Conflict,
                format!("Container {name} is paused, unpause the container before exec"),
            ))
        } else {
            Ok(())
        }
    }

    pub(super) fn container_logs(
        &mut self,
        place: usize,
        tail: Option<usize>,
        follows: bool,
    ) -> Result<Reply, Refusal> {
        let mut reply = self.read_logs(&mut Position::start_of(place))?;
        reply.output.iter_mut().for_each(|bytes| keep_tail(bytes, tail));
        reply.next.take_if(|_| !follows);
        Ok(reply)
    }

    /// Compose prints both streams to its standard output.
    pub(super) fn service_logs(
        &mut self,
        logs: &mut ServiceLogs,
        tail: Option<usize>,
        follows: bool,
    ) -> Result<Reply, Refusal> {
        let project = self.blueprint.compose.as_ref().expect("only a project has services");
        let (mut reply, mut has_more) = (Reply::default(), false);
        for position in &mut logs.positions {
            let name = &project.services[position.place].container_name;
            let name = name.strip_prefix(&format!("{}-", project.name)).unwrap_or(name);
            let prefix = if logs.no_log_prefix { String::new() } else { format!("{name}  | ") };
            let Reply { output, next, .. } = self.read_logs(position)?;
            has_more |= next.is_some();
            for mut bytes in output {
                keep_tail(&mut bytes, tail);
                reply.append(Reply::lines(
                    String::from_utf8_lossy(&bytes).lines().map(|it| format!("{prefix}{it}")),
                ));
            }
        }
        reply.next = (follows && has_more).then(|| logs.script());
        Ok(reply)
    }

    /// The output of all starts of a container from a position on. While it runs, the reply asks for more.
    pub(super) fn read_logs(&mut self, position: &mut Position) -> io::Result<Reply> {
        let Entry { host, earlier_starts, removal, .. } = self.docker.containers[position.place];
        let (folder, mut reply) = (self.folder.clone(), Reply::default());
        let node = self.node(host);
        for (stream, printed) in [&mut position.out_bytes, &mut position.error_bytes].into_iter().enumerate()
        {
            let mut skipped = *printed;
            for start in earlier_starts + 1..=removal.map_or(node.starts, |it| it.starts) {
                let mut file = File::open(&node.logs_of_start(&folder, start)[stream])?;
                skipped -= file.seek(SeekFrom::Start(skipped.min(file.metadata()?.len())))?;
                *printed += file.read_to_end(&mut reply.output[stream])? as u64;
            }
        }
        self.seen.has_container_output |= self.docker.containers[position.place].reaper.is_none()
            && (position.is_attached || position.out_bytes + position.error_bytes > 0);
        reply.next = self.is_up(position.place).then(|| position.script());
        Ok(reply)
    }
}

fn keep_tail(bytes: &mut Vec<u8>, count: Option<usize>) {
    let lines = bytes.split_inclusive(|&byte| byte == b'\n').rev().take(count.unwrap_or(usize::MAX));
    let kept: usize = lines.map(<[u8]>::len).sum();
    bytes.drain(..bytes.len() - kept);
}

const FOLLOW_INTERVAL: Duration = Duration::from_millis(250);
