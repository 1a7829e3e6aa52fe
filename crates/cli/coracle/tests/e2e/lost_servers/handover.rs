//! Leaders that send heartbeats but cannot serve writes.

use anyhow::{Result, ensure};
use coracle_testkit::eventually;
use rustix::process::{Resource, Rlimit, Signal, getrlimit, prlimit};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::{JoinHandle, JoinSet};

use super::trio::Trio;

#[tokio::test]
async fn a_leader_with_a_full_disk_hands_over() -> Result<()> {
    let trio = Trio::new()?;
    let leader = trio.leader().await?;
    let other = leader % 3 + 1;
    let unlimited = getrlimit(Resource::Fsize);
    prlimit(Some(trio.process(leader).pid()), Resource::Fsize, Rlimit { current: Some(0), ..unlimited })?;
    trio.write(other, "first", "1").await?;
    eventually("the full disk to be reported", || async {
        let member = trio.member(other, leader)?;
        ensure!(member[4] == "unhealthy" && member[1] == "voter", "{member:?}");
        Ok(())
    })
    .await?;
    trio.write(other, "second", "2").await?;

    prlimit(Some(trio.process(leader).pid()), Resource::Fsize, unlimited)?;
    assert_eq!(trio.read(leader, "second").await?, "2");
    Ok(())
}

/// Forwards TCP connections until the task is aborted, which also cuts the open ones.
async fn forward(from: String, to: String) -> Result<JoinHandle<()>> {
    let listener = TcpListener::bind(from).await?;
    Ok(tokio::spawn(async move {
        let mut connections = JoinSet::new();
        while let Ok((mut near, _)) = listener.accept().await {
            let to = to.clone();
            connections.spawn(async move {
                tokio::io::copy_bidirectional(&mut near, &mut TcpStream::connect(to).await?).await
            });
        }
    }))
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_that_accepts_no_connections_hands_over() -> Result<()> {
    // The others reach the first server, which bootstraps the cluster and leads it, only through a proxy.
    let mut trio = Trio::empty();
    let real = trio.ip(1);
    let advertised = trio.ip(5);
    let peer_port = forward(format!("{advertised}:2380"), format!("{real}:2380")).await?;
    trio.start(1, &["--advertise-address", &advertised])?;
    trio.grow()?;
    eventually("the first server to lead", || async {
        // On a busy machine, there may have been an election.
        let leader = trio.leader().await?;
        if leader != 1 {
            trio.process(leader).signal(Signal::STOP);
            let written = trio.write(1, "election", "").await;
            trio.process(leader).signal(Signal::CONT);
            written?;
        }
        ensure!(leader == 1);
        Ok(())
    })
    .await?;

    peer_port.abort();
    assert!(peer_port.await.is_err());
    trio.write(2, "first", "1").await?;
    assert_eq!(trio.read(3, "first").await?, "1");
    assert_ne!(trio.leader().await?, 1);
    Ok(())
}
