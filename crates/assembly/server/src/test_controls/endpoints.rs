//! Server endpoints of the test controls: faults, the clock and snapshots.

use std::sync::Arc;
use std::time::Duration;

use coracle_api::status::Status;
use coracle_api::user::UserInfo;
use coracle_apiserver::Extension;
use coracle_apiserver::config::COMPACT_EVERY;
use coracle_apiserver::faults::Faults;
use coracle_client::controls::{
    ActiveFaults, CLOCK, FAULTS, Fault, FaultOutcome, SNAPSHOT, SnapshotLocation, Time,
};
use coracle_pki::Pki;
use coracle_store::Kv;
use coracle_util::clock::Clock;
use futures::future::{BoxFuture, join_all};
use http::{Method, StatusCode};
use serde_json::{Value, json};

use super::power::{NodePower, NodePowerStates};
use super::snapshot::{self, Snapshot};

/// With at least this many fake nodes, the store keeps only [`SHORT_HISTORY`]. Five minutes of their Lease
/// revisions would use more memory than the nodes themselves.
const MANY_NODES: u16 = 500;
/// A paginated list that takes longer than this gets 410.
const SHORT_HISTORY: Duration = Duration::from_secs(20);

/// Test controls shared by the servers and nodes of an ephemeral cluster.
#[derive(Debug, Clone)]
pub struct TestControls {
    /// The cluster's adjustable clock.
    pub clock: Clock,
    pub(crate) faults: Faults,
    /// The simulated power state of each node.
    pub power_states: NodePowerStates,
    /// For how long the store keeps past revisions.
    pub(crate) history: Duration,
    /// The cluster's files that go into a snapshot.
    pub(crate) files: snapshot::ClusterFiles,
    /// The snapshot that the cluster starts from.
    pub(crate) origin: Option<Arc<Snapshot>>,
}

struct Endpoint {
    path: &'static str,
    controls: TestControls,
    kv: Arc<dyn Kv>,
    pki: Arc<Pki>,
}

impl TestControls {
    /// Creates the controls, restoring the clock offset and compiled code from `origin` if set.
    pub fn new(
        files: snapshot::ClusterFiles,
        origin: Option<Snapshot>,
        fake_nodes: u16,
    ) -> anyhow::Result<Self> {
        let clock = Clock::movable();
        if let Some(snapshot) = &origin {
            clock.advance(snapshot.clock_offset())?;
            snapshot.restore_code(files.images.code_cache())?;
        }
        Ok(Self {
            clock,
            faults: Faults::default(),
            power_states: NodePowerStates::default(),
            history: if fake_nodes < MANY_NODES { COMPACT_EVERY } else { SHORT_HISTORY },
            files,
            origin: origin.map(Arc::new),
        })
    }

    /// Returns the API server extensions that serve the controls.
    pub(crate) fn extensions(&self, kv: &Arc<dyn Kv>, pki: &Arc<Pki>) -> [Arc<dyn Extension>; 3] {
        let controls = Self { origin: None, ..self.clone() };
        [FAULTS, CLOCK, SNAPSHOT].map(|path| {
            Arc::new(Endpoint { path, controls: controls.clone(), kv: Arc::clone(kv), pki: Arc::clone(pki) })
                as _
        })
    }

    /// Returns the last-heartbeat hook for the node lifecycle controller.
    pub(crate) fn last_heartbeat(&self) -> coracle_controllers::LastHeartbeat {
        let power_states = self.power_states.clone();
        let clock = self.clock.clone();
        Arc::new(move |name, heard_at| power_states.last_heartbeat(name, heard_at, &clock))
    }

    async fn inject(&self, fault: Fault) -> Result<FaultOutcome, Status> {
        match fault {
            Fault::NodeDown(name) => self.power(&name)?.turn_off().await,
            Fault::NodeUp(name) => self.power(&name)?.turn_on().await,
            Fault::Api(fault) => self.faults.add(fault)?,
            Fault::Webhook(name) => self.faults.hang_webhook(name)?,
            Fault::ExpireWatches(matching) => {
                return Ok(FaultOutcome { expired_watches: self.faults.expire_watches(&matching) });
            }
        }
        Ok(FaultOutcome::default())
    }

    fn power(&self, name: &str) -> Result<NodePower, Status> {
        let power = self.power_states.get(name);
        power.ok_or_else(|| Status::bad_request(format!("node {name:?} does not run in the cluster process")))
    }

    fn active(&self) -> ActiveFaults {
        let (api, webhooks) = self.faults.list();
        ActiveFaults { nodes_down: self.power_states.powered_off(), api, webhooks }
    }

    async fn clear(&self) -> ActiveFaults {
        self.faults.clear();
        let off: Vec<NodePower> =
            self.power_states.powered_off().iter().filter_map(|name| self.power_states.get(name)).collect();
        join_all(off.iter().map(NodePower::turn_on)).await;
        self.active()
    }

    fn advance(&self, body: &Value) -> Result<Time, Status> {
        let text = coracle_api::meta::text(body, "advance");
        if text.starts_with('-') {
            return Err(Status::bad_request("invalid duration: the clock only moves forward"));
        }
        let by = coracle_api::time::parse_duration(text)
            .map_err(|error| Status::bad_request(error.to_string()))?;
        self.clock.advance(by).map_err(|error| Status::bad_request(error.to_string()))?;
        Ok(Time { now: self.clock.now() })
    }
}

impl Extension for Endpoint {
    fn path(&self) -> &str {
        self.path
    }

    fn handle(
        &self,
        method: Method,
        _: UserInfo,
        body: Value,
    ) -> BoxFuture<'_, Result<(StatusCode, Value), Status>> {
        let controls = &self.controls;
        Box::pin(async move {
            let response = match (self.path, method) {
                (FAULTS, Method::GET) => json!(controls.active()),
                (FAULTS, Method::POST) => {
                    let fault = serde_json::from_value(body)
                        .map_err(|error| Status::bad_request(error.to_string()))?;
                    json!(controls.inject(fault).await?)
                }
                (FAULTS, Method::DELETE) => json!(controls.clear().await),
                (CLOCK, Method::GET) => json!(Time { now: controls.clock.now() }),
                (CLOCK, Method::POST) => json!(controls.advance(&body)?),
                (SNAPSHOT, Method::POST) => {
                    let taken = snapshot::take(
                        &*self.kv,
                        self.pki.export_keys(),
                        controls.clock.offset(),
                        controls.files.clone(),
                    );
                    let path = taken.await.map_err(|error| Status::internal(format_args!("{error:#}")))?;
                    serde_json::to_value(SnapshotLocation { path }).map_err(Status::internal)?
                }
                _ => return Err(Status::method_unknown()),
            };
            Ok((StatusCode::OK, response))
        })
    }
}
