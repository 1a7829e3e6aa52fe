//! Targets for the clients of `exec`, `attach` and port forwarding.

use std::collections::HashMap;

use coracle_streams::channel::{Output, queue};
use coracle_streams::pipe::Pipe;
use coracle_streams::{spdy, websocket};
use coracle_util::io::BoxIo;
use tokio::task::JoinSet;

use crate::connection::{accept, simulate};

/// Serves a SPDY connection, and echoes each stream.
pub fn spdy(data: &[u8]) -> bool {
    simulate(async { serve_spdy(accept(data)).await })
}

/// Serves a WebSocket. The first byte selects binary channels, base64 channels, or tunneled SPDY.
pub fn websocket(data: &[u8]) -> bool {
    let Some((framing, data)) = data.split_first() else { return false };
    simulate(async {
        let io = accept(data);
        if framing % 3 == 2 {
            let (inner, driver) = websocket::tunnel(io);
            return tokio::join!(serve_spdy(Box::new(inner)), driver).0;
        }

        let input = Pipe::default();
        let (chunks, queued) = queue();
        let echoed = tokio::spawn(echo(input.clone(), Output::new(1, chunks)));
        let inputs = HashMap::from([(0, input.clone())]);
        let _ = websocket::relay_channels(io, framing % 3 == 1, inputs, queued).await;
        input.close_write();
        echoed.await.unwrap()
    })
}

async fn serve_spdy(io: BoxIo) -> bool {
    let (mut streams, driver) = spdy::serve(io);
    let mut echoes = JoinSet::new();
    let accepting = async {
        while let Some(stream) = streams.next().await {
            // Sessions drop the streams that they do not know.
            if !stream.header("streamtype").is_empty() {
                echoes.spawn(async move {
                    let has_input = echo(stream.input.clone(), stream.output.clone()).await;
                    drop(stream);
                    has_input
                });
            }
        }
    };
    let (outcome, ()) = tokio::join!(driver, accepting);
    outcome.is_ok() && echoes.join_all().await.contains(&true)
}

/// Returns whether there was any input.
async fn echo(input: Pipe, output: Output) -> bool {
    let mut has_input = false;
    while let Some(bytes) = input.recv(usize::MAX).await {
        has_input = true;
        let _ = output.send(bytes).await;
    }
    output.finish("").await;
    has_input
}
