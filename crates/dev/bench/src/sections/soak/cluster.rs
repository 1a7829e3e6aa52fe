//! The processes of the soak test.

use std::net::SocketAddr;
use std::process::Command;

use anyhow::Result;

use crate::programs::{Build, output};
use crate::servers::{DATA_DIR, Server, node_flags};
use crate::system::System;

pub const NODE: &str = "agent";

/// The processes that run from start to finish.
pub struct Cluster {
    pub servers: [Server; 2],
    pub agent: System,
    pub gateway: SocketAddr,
}

impl Cluster {
    /// Starts the cluster, and returns it with a third server that may be killed.
    pub async fn start(build: &Build) -> Result<(Self, Server)> {
        let first = Server::coracle(System::new()?, build, &["server", "--name=server-1"]).await?;
        let url = format!("https://{}", first.endpoint.address);
        let create_token = |flags: &[&str]| {
            let mut command = Command::new(&build.path);
            output(
                command
                    .args(["join-token", "create"])
                    .args(flags)
                    .env("CORACLE_DATA_DIR", first.system.dir().join(DATA_DIR)),
            )
        };
        let token = create_token(&[])?;
        let join = ["--join", &url, "--token", &token];
        let second =
            Server::coracle_with(System::new()?, build, &["server", "--name=server-2"], &join).await?;
        let third =
            Server::coracle_with(System::new()?, build, &["server", "--name=server-3"], &join).await?;

        let mut agent = System::new()?;
        let (flags, gateway) = node_flags()?;
        let mut command = Command::new(&build.path);
        command.args(["agent", "--node-name", NODE, "--server", &url]).args(flags);
        command.arg("--data-dir").arg(agent.dir().join(DATA_DIR));
        agent.spawn("agent", command.env("CORACLE_TOKEN", create_token(&["--agent"])?))?;
        agent.wait_for_output("is running").await?;
        Ok((Self { servers: [first, second], agent, gateway }, third))
    }

    pub fn survivors(&self) -> [(&'static str, &System); 3] {
        [("server-1", &self.servers[0].system), ("server-2", &self.servers[1].system), ("agent", &self.agent)]
    }
}
