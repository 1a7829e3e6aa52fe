//! Plays an input as the bytes that a client sends on a connection. The clock is simulated.

use std::time::Duration;

use coracle_util::io::BoxIo;
use tokio::io::{AsyncWriteExt as _, copy, duplex, sink, split};

/// Longer than any timeout of a server, so that only a deadlock exceeds it.
const DEADLINE: Duration = Duration::from_secs(3600);

/// Runs `work` on a new runtime, and then drops all of its tasks.
pub(crate) fn simulate<T>(work: impl Future<Output = T>) -> T {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().start_paused(true).build();
    let bounded = async { tokio::time::timeout(DEADLINE, work).await };
    runtime.unwrap().block_on(bounded).expect("the server should finish after its client has disconnected")
}

/// Waits until no other task can make progress.
pub(crate) async fn settle() {
    tokio::time::sleep(Duration::from_millis(1)).await;
}

/// Returns the server's end of a connection, whose client sends `data` and discards all responses. The first byte is
/// not sent: it sets the largest read.
pub(crate) fn accept(data: &[u8]) -> BoxIo {
    let (size, data) = data.split_first().unwrap_or((&0, &[]));
    let (client, server) = duplex(1 + usize::from(*size).pow(2));
    let (mut responses, mut requests) = split(client);
    let data = data.to_vec();

    tokio::spawn(async move { copy(&mut responses, &mut sink()).await });
    tokio::spawn(async move {
        requests.write_all(&data).await?;
        settle().await;
        requests.shutdown().await
    });
    Box::new(server)
}
