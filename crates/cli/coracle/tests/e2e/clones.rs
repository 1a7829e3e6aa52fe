//! Tests of two agents with one identity, as after cloning a device's disk.

use std::process::Command;

use anyhow::{Result, ensure};
use rustix::process::Signal;

use crate::harness::{Process, Testbed, try_stdout};

const POD: &str = "{apiVersion: v1, kind: Pod, metadata: {name: new}, spec: {containers: [{name: c, image: coracle.local/samples/hello}]}}";

#[tokio::test]
async fn rejected_agent_keeps_running_and_connects_when_the_other_stops() -> Result<()> {
    let testbed = Testbed::new();
    let _server = testbed.start_server();
    let original = testbed.start_agent("edge", 1, &testbed.token(), &[]);
    let node = testbed.ready("/api/v1/nodes/edge").await?;
    std::fs::create_dir_all(testbed.data("copy/edge"))?;
    try_stdout(
        Command::new("cp").arg("-a").args([testbed.data("edge/edge/pki"), testbed.data("copy/edge")]),
    )?;
    let clone =
        Process::spawn(testbed.agent_command("edge", 2).env("CORACLE_DATA_DIR", testbed.data("copy")));

    clone.wait_for_output("another agent is already connected")?;
    clone.wait_for_output("hint: if this machine is a copy, delete")?;
    let events = "/api/v1/events?fieldSelector=reason=DuplicateNode,involvedObject.name=edge";
    testbed
        .until(events, |list| {
            list["items"][0]["message"].as_str().is_some_and(|message| message.contains("--node-name"))
        })
        .await?;
    testbed.apply(POD).await?;
    testbed.ready("/api/v1/namespaces/default/pods/new").await?;
    ensure!(testbed.ready("/api/v1/nodes/edge").await?["status"]["addresses"] == node["status"]["addresses"]);

    // A machine that lost power leaves its connection open. That must not keep the waiting agent out.
    original.signal(Signal::STOP);
    testbed
        .until("/api/v1/nodes/edge", |node| node["status"]["addresses"][0]["address"] == testbed.ip(2))
        .await?;
    Ok(())
}
