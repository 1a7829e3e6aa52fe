//! One connection to one server: its handshakes, its heartbeats, and the streams that the server offers.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use coracle_dialer::{bare_host, connect_with_heartbeat};
use coracle_util::io::{BoxIo, ReadAhead};
use h2::client::SendRequest;
use http::{HeaderMap, Request, Uri};
use rustls::pki_types::ServerName;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, MissedTickBehavior};
use tokio_rustls::TlsConnector;
use tokio_util::task::AbortOnDropHandle;

use super::{Listeners, NodeEndpoint};
use crate::activity::Activity;
use crate::error::Error;
use crate::server_clock::Reading;
use crate::stream::Stream;
use crate::wire::{self, Notice, Port, StreamTarget};

/// A heartbeat that is unanswered for this long makes the server suspect...
const HEARTBEAT_GRACE_MIN: Duration = Duration::from_millis(2500);
/// ...or for this many round trips, if that is longer, as on a slow and lossy link.
const HEARTBEAT_GRACE_ROUND_TRIPS: u32 = 16;
/// A connection that stays silent this much longer is closed, even without a replacement.
const READ_TIMEOUT: Duration = Duration::from_secs(60);
/// A link check sends nothing if data has arrived this recently.
const CHECK_INTERVAL_MIN: Duration = Duration::from_secs(1);
/// Maximum length of a control stream line; a longer one is read as several.
const LINE_BYTES_MAX: u64 = 256;

/// The health of a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Health {
    Good,
    /// The server responds, but its store does not accept writes. It still relays.
    Unready,
    /// A heartbeat is overdue, and no other data arrives.
    Silent,
}

/// Opens streams on one connection.
#[derive(Clone)]
pub(super) struct Opener {
    pub(super) server: Arc<str>,
    requests: SendRequest<Bytes>,
    /// Each open stream to or from a node holds a receiver of this.
    relays: watch::Sender<()>,
}

impl Opener {
    pub(super) async fn open(&self, target: &StreamTarget) -> Result<Stream, Error> {
        let (_, stream) = self.request(target, HeaderMap::new()).await?;
        let is_relay = matches!(target, StreamTarget::Node(..) | StreamTarget::Offer(_));
        Ok(if is_relay { stream.with_guard(self.relays.subscribe()) } else { stream })
    }

    async fn request(&self, target: &StreamTarget, headers: HeaderMap) -> Result<(HeaderMap, Stream), Error> {
        let request = Request::post(format!("https://uplink{target}")).body(());
        let mut request = request.map_err(|error| Error::Refused { reason: error.to_string() })?;
        *request.headers_mut() = headers;
        let (response, send) = self.requests.clone().ready().await?.send_request(request, false)?;
        let response = response.await?;
        if !response.status().is_success() {
            return Err(target.error(&response));
        }
        let (head, receive) = response.into_parts();
        Ok((head.headers, Stream::new(send, receive)))
    }

    /// Whether a stream to or from a node is open.
    pub(super) fn has_relays(&self) -> bool {
        self.relays.receiver_count() > 0
    }
}

/// A connection with its control stream. Dropping it resets all of its streams.
pub(super) struct Session {
    pub(super) opener: Opener,
    /// Whether the server's store accepts writes.
    pub(super) is_ready: bool,
    /// The server's number of uplinks when this one connected.
    pub(super) uplinks: u32,
    heartbeat_grace: Duration,
    activity: Activity,
    control: Stream,
    _connection: AbortOnDropHandle<()>,
}

/// Establishes TCP and TLS to a server, without registering as the node's uplink yet.
pub(super) async fn handshake(
    server: &str,
    tls: &TlsConnector,
    heartbeat: Duration,
) -> Result<(BoxIo, Activity), Error> {
    let offline = |reason: &dyn std::fmt::Display| Error::Offline { reason: format!("{server}: {reason}") };
    let url: Uri = server.parse().map_err(|error| offline(&error))?;
    let name = ServerName::try_from(bare_host(&url).to_owned()).map_err(|error| offline(&error))?;
    let socket = connect_with_heartbeat(url, coracle_dialer::DEAD_PEER_TIMEOUT, heartbeat).await;
    // Below TLS, because even a single record can take longer than a heartbeat interval.
    let (socket, activity) = Activity::track(socket.map_err(|error| offline(&error))?);
    let socket = tls.connect(name, ReadAhead::new(socket)).await.map_err(|error| offline(&error))?;
    if socket.get_ref().1.alpn_protocol() != Some(wire::ALPN) {
        return Err(Error::Unsupported);
    }
    Ok((Box::new(socket) as BoxIo, activity))
}

impl Session {
    /// Starts HTTP/2 and opens the control stream, which registers the uplink for `ports`. `headers`
    /// identify this process.
    pub(super) async fn start(
        server: &str,
        (socket, activity): (BoxIo, Activity),
        ports: &[Port],
        headers: HeaderMap,
    ) -> Result<Self, Error> {
        // A server-to-server link has no ports. It carries many nodes' streams, which must not block each
        // other.
        let window = if ports.is_empty() { i32::MAX.unsigned_abs() } else { wire::NODE_WINDOW_BYTES };
        let (requests, connection) = h2::client::Builder::new()
            .enable_push(false)
            .initial_window_size(wire::STREAM_WINDOW_BYTES)
            .initial_connection_window_size(window)
            .max_send_buffer_size(wire::SEND_BUFFER_BYTES)
            .max_frame_size(wire::FRAME_BYTES_MAX)
            .handshake(socket)
            .await?;
        let _connection = AbortOnDropHandle::new(tokio::spawn(async move {
            if let Err(error) = connection.await {
                tracing::debug!(%error, "uplink connection failed");
            }
        }));
        let opener = Opener { server: server.into(), requests, relays: watch::Sender::default() };
        let sent_at = Instant::now();
        let (head, control) = opener.request(&StreamTarget::Control(ports.to_vec()), headers).await?;
        let uplinks = head.get(wire::UPLINKS).and_then(|count| count.to_str().ok()?.parse().ok());
        Ok(Self {
            opener,
            is_ready: head.get(wire::READY).is_none_or(|ready| ready != "false"),
            uplinks: uplinks.unwrap_or(0),
            heartbeat_grace: (sent_at.elapsed() * HEARTBEAT_GRACE_ROUND_TRIPS)
                .clamp(HEARTBEAT_GRACE_MIN, READ_TIMEOUT / 6),
            activity,
            control,
            _connection,
        })
    }

    /// Sends heartbeats and accepts offers until the connection ends, and returns the reason.
    pub(super) async fn run(
        self,
        heartbeat: Duration,
        endpoint: &NodeEndpoint,
        health: &watch::Sender<Health>,
    ) -> Error {
        let lost = |reason: &dyn ToString| Error::Offline { reason: reason.to_string() };
        let Self { opener, mut is_ready, heartbeat_grace, activity, control, _connection, .. } = self;
        let (notices, mut beats) = tokio::io::split(control);
        let mut notices = BufReader::with_capacity(LINE_BYTES_MAX as usize, notices);
        let extra_beat = Notify::new();
        let beating = async {
            let mut ticks = tokio::time::interval_at(Instant::now() + heartbeat, heartbeat);
            ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
            loop {
                tokio::select! {
                    _ = ticks.tick() => {}
                    () = extra_beat.notified() => {}
                }
                if let Err(error) = beats.write_all(b"\n").await {
                    return lost(&error);
                }
            }
        };
        let report = |now: Health| health.send_if_modified(|known| std::mem::replace(known, now) != now);
        let listening = async {
            loop {
                let responsive = if is_ready { Health::Good } else { Health::Unready };
                report(responsive);
                let silence = async {
                    loop {
                        activity.silent_for(heartbeat + heartbeat_grace).await;
                        let resumed = activity.read_after(activity.last_read());
                        report(Health::Silent);
                        if tokio::time::timeout(READ_TIMEOUT, resumed).await.is_err() {
                            break;
                        }
                        report(responsive);
                    }
                };
                let mut line = String::new();
                let mut bounded = (&mut notices).take(LINE_BYTES_MAX);
                tokio::select! {
                    read = bounded.read_line(&mut line) => match read {
                        Ok(0) => return lost(&"the server closed the connection"),
                        Ok(_) => {}
                        Err(error) => return lost(&error),
                    },
                    () = silence => return lost(&"the server is not responding"),
                }
                match Notice::parse(&line) {
                    Notice::Heartbeat => {}
                    Notice::Time(seconds) => *endpoint.server_clock.lock() = Some(Reading::new(seconds)),
                    Notice::Duplicate => return Error::Duplicate,
                    Notice::Ready(ready) => is_ready = ready,
                    Notice::Offer(id, port) => {
                        tokio::spawn(accept(opener.clone(), id, port, endpoint.listeners.clone()));
                    }
                }
            }
        };
        tokio::select! {
            reason = beating => reason,
            reason = listening => reason,
            never = check_on_request(endpoint, &activity, &extra_beat, heartbeat_grace) => match never {},
        }
    }
}

/// Serves link checks with an extra heartbeat. A failed check reports an outage until data arrives. It does not
/// replace the connection, because the heartbeat may only be queued behind an upload.
async fn check_on_request(endpoint: &NodeEndpoint, activity: &Activity, beat: &Notify, grace: Duration) -> ! {
    loop {
        endpoint.check_requested.notified().await;
        let last_read = activity.last_read();
        let sent_at = Instant::now();
        if last_read.elapsed() >= CHECK_INTERVAL_MIN {
            beat.notify_one();
            if tokio::time::timeout(grace.max(super::OUTAGE_GRACE), activity.read_after(last_read))
                .await
                .is_err()
            {
                *endpoint.unreachable_since.lock() = Some(sent_at);
                endpoint.check_finished.notify_waiters();
                activity.read_after(last_read).await;
                endpoint.set_reachable(true);
            }
        }
        endpoint.check_finished.notify_waiters();
    }
}

async fn accept(opener: Opener, id: u64, port: Port, listeners: Listeners) {
    match opener.open(&StreamTarget::Offer(id)).await {
        Ok(stream) => {
            if !listeners.deliver(port, Box::new(stream)) {
                tracing::debug!(?port, "no listener accepted the uplink stream");
            }
        }
        Err(error) => tracing::debug!(%error, "failed to accept offered uplink stream"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::agent::{OUTAGE_GRACE, State, Uplink};

    #[tokio::test(start_paused = true)]
    async fn link_check_reports_silence_until_data_arrives() {
        let uplink = Uplink::from_state(State::Connecting, Listeners::default());
        let beat = Notify::new();
        uplink.0.set_reachable(true);
        let (mut socket, activity) = Activity::track(tokio::io::repeat(0));
        let scenario = async {
            tokio::time::advance(Duration::from_secs(60)).await;
            let start = Instant::now();
            tokio::join!(uplink.check_link(), beat.notified());
            assert!(uplink.outage().is_some() && start.elapsed() < OUTAGE_GRACE + CHECK_INTERVAL_MIN);
            socket.read_u8().await.unwrap();
            uplink.0.check_finished.notified().await;
            assert_eq!(uplink.outage(), None);
        };
        tokio::select! {
            () = scenario => {}
            never = check_on_request(&uplink.0, &activity, &beat, HEARTBEAT_GRACE_MIN) => match never {},
        }
    }
}
