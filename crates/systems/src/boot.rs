//! The tasks that install and start the servers, and check whether they are ready.

use std::time::Duration;

use crate::cluster::{FOREVER, News, describe_exit};
use crate::file::{CONTROL, Command, Server};
use crate::tasks::Context;

impl<'a> Context<'a> {
    /// Starts all servers, waits until they are ready, and runs the system's setup.
    pub(crate) async fn boot(self) -> anyhow::Result<()> {
        let system = self.cluster().system;
        for server in &system.servers {
            self.spawn(self.clone().install(server.id));
        }
        let end = self.now() + Duration::from_secs(system.progress_timeout);
        let give_up = |why| {
            (self.now() >= end).then(|| News::Failed(format!("After {} s, {why}", system.progress_timeout)))
        };
        self.await_readiness(give_up).await?;
        if let Some(setup) = &system.setup {
            self.set_up(CONTROL, setup).await?;
        }
        let mut cluster = self.cluster();
        system.servers.iter().for_each(|server| cluster.sync(server.id));
        cluster.tell(News::Ready);
        Ok(())
    }

    /// Sets up a server with an empty disk, and starts it.
    pub(crate) async fn install(self, id: u32) -> anyhow::Result<()> {
        let server = self.cluster().system.server(id);
        self.cluster().node(id).machine.write_files(&server.files)?;
        if let Some(setup) = &server.setup {
            self.set_up(id, setup).await?;
        }
        self.cluster().start_server(id)
    }

    /// Checks one server after the other. `on_delay` gets the reason for each failed check.
    pub(crate) async fn await_readiness(
        &self,
        on_delay: impl Fn(String) -> Option<News>,
    ) -> anyhow::Result<()> {
        let system = self.cluster().system;
        for server in &system.servers {
            let began = self.now();
            while let Some(why) = self.check(server, self.now() < began + PORT_WAIT).await? {
                let output = self.cluster().last_output(server.id);
                let output = if output.is_empty() { output } else { format!("\nIts last output:{output}") };
                let news = on_delay(format!("server n{} is not ready: {why}{output}", server.id));
                if let Some(news) = news {
                    self.cluster().tell(news);
                }
                self.sleep_until(self.now() + POLL_INTERVAL).await;
            }
        }
        Ok(())
    }

    /// Why a server is not ready, if it is not.
    async fn check(&self, server: &'a Server, needs_port: bool) -> anyhow::Result<Option<String>> {
        let is_serving = self.cluster().is_serving(server.id);
        if !is_serving || !self.cluster().is_running(server.id) {
            return Ok(Some("it is not running".to_owned()));
        }
        if (needs_port || server.ready.is_none())
            && !self.cluster().engine.network().has_open_ports(server.id)
        {
            let address = self.cluster().system.address(server.id);
            return Ok(Some(format!("it has opened no port on {address} or on 0.0.0.0")));
        }
        let Some(ready) = &server.ready else { return Ok(None) };
        self.run(CONTROL, ready, CHECK_LIMIT).await
    }

    async fn set_up(&self, host: u32, command: &'a Command) -> anyhow::Result<()> {
        let limit = Duration::from_secs(self.cluster().system.progress_timeout);
        if let Some(why) = self.run(host, command, limit).await? {
            let name = self.cluster().node(host).name.clone();
            self.cluster().tell(News::Failed(format!("The setup on {name} has failed: {why}")));
            self.sleep_until(FOREVER).await;
        }
        Ok(())
    }

    /// Runs a command to its end. Returns why it has failed, if it has.
    async fn run(&self, host: u32, command: &'a Command, limit: Duration) -> anyhow::Result<Option<String>> {
        self.cluster().start(host, std::slice::from_ref(command))?;
        self.cluster().node(host).may_exit_until = Some(FOREVER);
        self.wait(self.now() + limit, |cluster| !cluster.is_running(host)).await;
        let mut cluster = self.cluster();
        let (exit, output) =
            (cluster.node(host).process.as_ref().and_then(|it| it.exit), cluster.last_output(host));
        cluster.stop(host);
        let how = exit.map_or_else(|| format!("no end after {} s", limit.as_secs()), describe_exit);
        Ok(exit
            .is_none_or(|status| !status.success())
            .then(|| format!("the command in line {} gave {how}{output}", command.line)))
    }
}

const POLL_INTERVAL: Duration = Duration::from_millis(500);
const CHECK_LIMIT: Duration = Duration::from_secs(10);
/// A check costs much more than looking for a port, so it first waits this long for one.
const PORT_WAIT: Duration = Duration::from_secs(2);
