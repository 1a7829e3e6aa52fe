//! Passes the load that the network counts on to the scale-to-zero controller. It runs only while some Service scales
//! to zero, and holds gauges only for those that have load.

use std::collections::HashMap;
use std::time::Duration;

use coracle_client::ObjectKey;
use coracle_cri::network::v1::node_network_client::NodeNetworkClient;
use coracle_cri::network::v1::{Load, WatchLoadRequest};
use coracle_network_client::load_reports::{Gauge, Reporter};
use tonic::transport::Channel;
use tracing::debug;

/// Delay before reconnecting after the stream ends, as when the network restarts.
const RETRY_DELAY: Duration = Duration::from_millis(250);

/// Watches and reports the network's load; never returns.
pub(crate) async fn report(mut network: NodeNetworkClient<Channel>, reporter: Reporter) {
    let mut gauges = Gauges { reporter, active: HashMap::new() };
    loop {
        if let Err(status) = watch_load(&mut network, &mut gauges).await {
            debug!(%status, "failed to watch node network load");
        }
        gauges.set(Load::default());
        tokio::time::sleep(RETRY_DELAY).await;
    }
}

async fn watch_load(
    network: &mut NodeNetworkClient<Channel>,
    gauges: &mut Gauges,
) -> Result<(), tonic::Status> {
    let mut loads = network.watch_load(WatchLoadRequest {}).await?.into_inner();
    while let Some(load) = loads.message().await? {
        gauges.set(load);
    }
    Ok(())
}

struct Gauges {
    reporter: Reporter,
    active: HashMap<ObjectKey, Gauge>,
}

impl Gauges {
    fn set(&mut self, load: Load) {
        let mut connections = HashMap::<ObjectKey, u32>::new();
        for service in load.services {
            let sum = connections.entry(ObjectKey::new(service.namespace, service.name)).or_default();
            *sum = sum.saturating_add(service.connections);
        }
        for (_, gauge) in self.active.extract_if(|service, _| !connections.contains_key(service)) {
            gauge.set(0);
        }
        for (service, count) in connections {
            self.active
                .entry(service)
                .or_insert_with_key(|service| self.reporter.gauge(service.clone()))
                .set(count);
        }
    }
}
