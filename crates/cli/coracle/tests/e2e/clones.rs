//! Tests of two agents with one identity, as after cloning a device's disk.

use std::process::Command;

use anyhow::{Result, ensure};
use rustix::process::Signal;

use crate::harness::{Cluster, Process, try_stdout};

const POD: &str = "{apiVersion: v1, kind: Pod, metadata: {name: new}, spec: {containers: [{name: c, image: coracle.local/samples/hello}]}}";

#[tokio::test]
async fn rejected_agent_keeps_running_and_connects_when_the_other_stops() -> Result<()> {
    let cluster = Cluster::machines();
    let _server = cluster.launch_server(&[]);
    let original = cluster.launch_agent("edge", &cluster.token(), &[]);
    let node = cluster.ready("/api/v1/nodes/edge").await?;
    std::fs::create_dir_all(cluster.data("copy").join("edge"))?;
    try_stdout(
        Command::new("cp")
            .arg("-a")
            .args([cluster.data("edge").join("edge/pki"), cluster.data("copy").join("edge")]),
    )?;
    let clone = Process::spawn(&mut cluster.agent_command("copy", &["--node-name=edge"]));

    clone.wait_for_output("another agent is already connected")?;
    clone.wait_for_output("hint: if this machine is a copy, delete")?;
    let events = "/api/v1/events?fieldSelector=reason=DuplicateNode,involvedObject.name=edge";
    cluster
        .until_object(events, |list| {
            list["items"][0]["message"].as_str().is_some_and(|message| message.contains("--node-name"))
        })
        .await?;
    cluster.apply_eventually(POD).await?;
    cluster.ready("/api/v1/namespaces/default/pods/new").await?;
    ensure!(cluster.ready("/api/v1/nodes/edge").await?["status"]["addresses"] == node["status"]["addresses"]);

    // A machine that lost power leaves its connection open. That must not keep the waiting agent out.
    original.signal(Signal::STOP);
    cluster
        .until_object("/api/v1/nodes/edge", |node| {
            node["status"]["addresses"][0]["address"] == cluster.ip("copy")
        })
        .await?;
    Ok(())
}
