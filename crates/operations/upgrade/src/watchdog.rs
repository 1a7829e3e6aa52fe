//! The client of systemd's service watchdog (`WatchdogSec`), which restarts a service that stops sending `WATCHDOG=1`.
//!
//! A running agent sends it after each successful liveness check. Phases that have no such check, such as starting or
//! backing up data, get an allowance instead, during which a thread sends it. Without the watchdog, nothing runs.

use std::ffi::OsStr;
use std::io;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::process::Command;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use futures::future::BoxFuture;
use parking_lot::Mutex;

/// If this is set, only that process may use the watchdog.
const PID_VARIABLE: &str = "WATCHDOG_PID";
/// How many notifications are sent within the timeout.
const NOTIFICATIONS_PER_TIMEOUT: u32 = 6;

/// A handle to the watchdog. Cheap to clone.
#[derive(Debug, Clone)]
pub struct Watchdog(Option<Arc<Notifier>>);

#[derive(Debug)]
struct Notifier {
    socket: UnixDatagram,
    address: SocketAddr,
    interval: Duration,
    /// The end of the allowance.
    allowed_until: Mutex<Instant>,
}

impl Watchdog {
    /// Reads the variables of sd_watchdog_enabled(3).
    pub(crate) fn from_env() -> Result<Self> {
        let is_for_other = std::env::var(PID_VARIABLE).is_ok_and(|pid| pid != std::process::id().to_string());
        match (std::env::var_os("NOTIFY_SOCKET"), std::env::var("WATCHDOG_USEC")) {
            (Some(socket), Ok(timeout)) if !is_for_other => {
                let timeout: std::num::NonZeroU64 = timeout
                    .parse()
                    .with_context(|| format!("invalid WATCHDOG_USEC {timeout:?}: expected microseconds"))?;
                Self::new(&socket, Duration::from_micros(timeout.get()))
                    .context("failed to start the watchdog")
            }
            _ => Ok(Self(None)),
        }
    }

    fn new(socket: &OsStr, timeout: Duration) -> io::Result<Self> {
        let notifier = Arc::new(Notifier {
            socket: UnixDatagram::unbound()?,
            address: parse_address(socket)?,
            interval: timeout / NOTIFICATIONS_PER_TIMEOUT,
            allowed_until: Mutex::new(Instant::now()),
        });
        notifier.socket.set_nonblocking(true)?;
        let weak = Arc::downgrade(&notifier);
        std::thread::Builder::new().name("watchdog".to_owned()).spawn(move || notify_while_allowed(&weak))?;
        Ok(Self(Some(notifier)))
    }

    /// Counts this process as alive for `duration`, whatever it does. Replaces an earlier allowance.
    pub fn allow(&self, duration: Duration) {
        if let Some(notifier) = &self.0 {
            let now = Instant::now();
            *notifier.allowed_until.lock() = now.checked_add(duration).unwrap_or(now);
            notifier.notify();
        }
    }

    /// Ends the allowance, and counts this process as alive only while `is_alive` keeps returning `true`. Never returns.
    pub async fn monitor(&self, is_alive: impl Fn() -> BoxFuture<'static, bool>) -> ! {
        let Some(notifier) = &self.0 else { std::future::pending::<!>().await };
        self.allow(Duration::ZERO);
        loop {
            tokio::time::sleep(notifier.interval).await;
            if is_alive().await {
                notifier.notify();
            } else {
                tracing::warn!(
                    "liveness check failed; the service manager restarts the agent if this persists"
                );
            }
        }
    }

    /// Ends the allowance, and lets a child process send the notifications instead.
    pub(crate) fn delegate(&self, child: &mut Command) {
        if self.0.is_some() {
            child.env_remove(PID_VARIABLE);
            self.allow(Duration::ZERO);
        }
    }
}

impl Notifier {
    fn notify(&self) {
        if let Err(error) = self.socket.send_to_addr(b"WATCHDOG=1", &self.address) {
            tracing::debug!(%error, "failed to notify the watchdog");
        }
    }
}

fn notify_while_allowed(notifier: &Weak<Notifier>) {
    while let Some(notifier) = notifier.upgrade() {
        std::thread::sleep(notifier.interval);
        if Instant::now() < *notifier.allowed_until.lock() {
            notifier.notify();
        }
    }
}

/// A leading `@` denotes the abstract namespace.
fn parse_address(text: &OsStr) -> io::Result<SocketAddr> {
    #[cfg(target_os = "linux")]
    if let Some(name) = text.as_encoded_bytes().strip_prefix(b"@") {
        return <SocketAddr as std::os::linux::net::SocketAddrExt>::from_abstract_name(name);
    }
    SocketAddr::from_pathname(text)
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn notifies_only_after_successful_checks() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("notify");
        let manager = UnixDatagram::bind(&path).unwrap();
        manager.set_nonblocking(true).unwrap();
        let watchdog = Watchdog::new(path.as_os_str(), Duration::from_secs(600)).unwrap();

        // Two checks succeed, two fail, and the next one hangs.
        let checks = AtomicUsize::new(0);
        let monitor = watchdog.monitor(|| match checks.fetch_add(1, Ordering::Relaxed) {
            count @ ..4 => Box::pin(std::future::ready(count < 2)),
            _ => Box::pin(std::future::pending()),
        });
        tokio::time::timeout(Duration::from_secs(3600), monitor).await.unwrap_err();
        let received = std::iter::from_fn(|| manager.recv(&mut [0; 16]).ok()).count();
        assert_eq!(received, 3);
    }
}
