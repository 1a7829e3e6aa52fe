//! Delta transfers from the built-in registry.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use tokio::net::{TcpListener, TcpStream};
use tokio_util::io::InspectReader;

use super::*;

/// Returns a URL that leads to `server`, and the number of bytes that the server has sent through it.
async fn meter(server: &str) -> Result<(String, Arc<AtomicUsize>)> {
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let sent = Arc::new(AtomicUsize::new(0));
    let url = format!("https://{}", listener.local_addr()?);
    let address = server.trim_start_matches("https://").to_owned();
    let counter = Arc::clone(&sent);
    tokio::spawn(async move {
        while let Ok((mut client, _)) = listener.accept().await
            && let Ok(server) = TcpStream::connect(&address).await
        {
            let counter = Arc::clone(&counter);
            let count = move |data: &[u8]| _ = counter.fetch_add(data.len(), Ordering::Relaxed);
            let mut server = InspectReader::new(server, count);
            tokio::spawn(async move { tokio::io::copy_bidirectional(&mut client, &mut server).await });
        }
    });
    Ok((url, sent))
}

#[tokio::test]
async fn small_change_transfers_a_fraction_of_the_module() -> Result<()> {
    let cluster = Cluster::start().agents(0).await?;
    let (server, credentials) = registry_of(&CurrentContext::read(&cluster.kubeconfig())?)?;
    let (url, sent) = meter(&server.url).await?;
    let device = puller_of(&ClusterRegistry { url, tls: server.tls.clone() })?.with_deltas();
    for (version, bytes_max) in [(1_u8, CLI.len() * 2 / 3), (2, CLI.len() / 10)] {
        // Appends a custom section.
        let module = [CLI, &[0, 3, 1, b'v', version]].concat();
        let image = format!("coracle.local/team/app:v{version}");
        puller_of(&server)?.push_module(module.into(), &image, &credentials, &Progress::default()).await?;
        device.pull(&image, &credentials).await.map_err(anyhow::Error::msg)?;
        let bytes = sent.swap(0, Ordering::Relaxed);
        ensure!(bytes < bytes_max, "version {version} cost {bytes} bytes");
    }
    Ok(())
}
