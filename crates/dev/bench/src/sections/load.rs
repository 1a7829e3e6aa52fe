//! HTTP load, at the highest possible rate or at a fixed one.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use anyhow::Result;
use futures::future::try_join_all;

use crate::client::Http;
use crate::statistics::elapsed_ms;
use crate::system::System;

pub struct Load {
    pub address: SocketAddr,
    pub host: &'static str,
    pub path: &'static str,
    pub connections: usize,
    pub duration: Duration,
    /// Requests per second. Without a rate, each connection sends a request as soon as it has a response.
    pub rate: Option<f64>,
}

#[derive(Default)]
pub struct Samples {
    pub latencies_ms: Vec<f64>,
    seconds: f64,
    cpu_seconds: f64,
}

impl Load {
    /// Loads a server in `system`, and adds to `samples`.
    pub async fn run(&self, system: &System, samples: &mut Samples) -> Result<()> {
        let connect = |_| async {
            let mut connection = Http::connect(self.address).await?;
            connection.get(self.host, self.path).await.map(|()| connection)
        };
        let mut connections = try_join_all((0..self.connections).map(connect)).await?;
        system.lap()?;
        let started_at = Instant::now();
        let clients = connections
            .iter_mut()
            .enumerate()
            .map(|(index, connection)| self.send(connection, index, started_at));
        samples.latencies_ms.extend(try_join_all(clients).await?.concat());
        samples.seconds += started_at.elapsed().as_secs_f64();
        samples.cpu_seconds += system.lap()?;
        Ok(())
    }

    async fn send(&self, connection: &mut Http, index: usize, started_at: Instant) -> Result<Vec<f64>> {
        let mut latencies = Vec::new();
        while latencies.is_empty() || started_at.elapsed() < self.duration {
            let number = (latencies.len() * self.connections + index) as f64;
            let since = match self.rate.map(|rate| started_at + Duration::from_secs_f64(number / rate)) {
                // A late request counts from when it was due, so that a stalled server does not lower its load.
                Some(due) if due <= Instant::now() => due,
                Some(due) => {
                    tokio::time::sleep_until(due.into()).await;
                    Instant::now()
                }
                None => Instant::now(),
            };
            connection.get(self.host, self.path).await?;
            latencies.push(elapsed_ms(since));
        }
        Ok(latencies)
    }
}

impl Samples {
    /// The CPU time per request, in microseconds.
    pub fn cpu_us(&self) -> f64 {
        self.cpu_seconds * 1e6 / self.latencies_ms.len() as f64
    }

    /// Requests per second.
    pub fn rate(&self) -> f64 {
        self.latencies_ms.len() as f64 / self.seconds
    }
}
