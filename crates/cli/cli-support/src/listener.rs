//! The small HTTP servers of commands, whose clients do not authenticate.

use coracle_http_server::{Limits as HttpLimits, router_handler};
use coracle_util::fair::{Gate, Limits};
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;

/// Accepts connections until `stop`. Beyond `connections_max`, a new connection replaces the oldest of the heaviest
/// client.
pub async fn serve(
    listener: TcpListener,
    connections_max: usize,
    router: axum::Router,
    stop: CancellationToken,
) {
    let gate = Gate::new(Limits::connections(connections_max));
    while let Some((socket, _)) = stop.run_until_cancelled(gate.accept(&listener)).await {
        let handler = router_handler(router.clone());
        tokio::spawn(coracle_http_server::serve(Box::new(socket), handler, HttpLimits::PLAIN, None, &stop));
    }
}
