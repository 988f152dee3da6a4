//! What containers print: `logs`, `exec`, and `run` in the foreground.

use std::fs::File;
use std::io::{self, Read as _, Seek as _, SeekFrom};
use std::time::Duration;

use ovid_images::SECONDS_MAX;

use super::Refusal;
use super::daemon::{Entry, code_of};
use super::request::{Exec, Position};
use crate::cluster::Cluster;
use crate::cluster::mailbox::{Caller, Reply};
use crate::cluster::tasks::Context;

impl Context<'_> {
    pub(super) async fn exec_in(&self, caller: Caller, place: usize, exec: &Exec) -> Result<Reply, Refusal> {
        let (Entry { host, id, name, .. }, process) =
            (self.cluster().docker.containers[place].clone(), &exec.process);
        if process.words.len() < 2 {
            return Err(Refusal::no_arguments());
        } else if process.user.is_some() && self.cluster().container(host).is_none() {
            return Err(Refusal::Unsupported("--user needs an image, not a command".to_owned()));
        }
        let mut command = ovid_engine::Command::new(process.words[1..].iter().map(Into::into).collect());
        command.environment = process.env.iter().map(|(name, value)| (name.into(), value.into())).collect();
        command.user.clone_from(&process.user);
        command.directory = process.workdir.as_ref().map(Into::into);
        if exec.interactive {
            let Some(input) = self.cluster().take_input(caller)? else { return Ok(Reply::with_input()) };
            command.input = input;
        }
        if self.cluster().orders(host).is_paused {
            return Err(Refusal::Daemon(format!(
                "Container {name} is paused, unpause the container before exec"
            )));
        } else if !self.cluster().is_running(host) {
            return Err(Refusal::Daemon(format!("Container {id} is not running")));
        }
        let execution =
            self.exec(host, &command, Duration::from_secs(SECONDS_MAX)).await?.unwrap_or_default();
        self.cluster().seen.has_container_output = true;
        Ok(Reply { status: code_of(execution.status), output: execution.output, next: None })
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
    pub(super) fn container_logs(
        &mut self,
        place: usize,
        tail: Option<usize>,
        follows: bool,
    ) -> Result<Reply, Refusal> {
        let mut reply =
            self.read_logs(&mut Position { is_attached: false, place, out_bytes: 0, error_bytes: 0 })?;
        for bytes in &mut reply.output {
            let lines = bytes.split_inclusive(|&byte| byte == b'\n').rev().take(tail.unwrap_or(usize::MAX));
            let kept: usize = lines.map(<[u8]>::len).sum();
            bytes.drain(..bytes.len() - kept);
        }
        reply.next.take_if(|_| !follows);
        Ok(reply)
    }

    /// The output of all starts of a container from a position on. While it runs, the reply asks for more.
    fn read_logs(&mut self, position: &mut Position) -> io::Result<Reply> {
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
        self.seen.has_container_output |=
            position.is_attached || position.out_bytes + position.error_bytes > 0;
        reply.next = self.is_up(position.place).then(|| position.script());
        Ok(reply)
    }
}

const FOLLOW_INTERVAL: Duration = Duration::from_millis(250);
