//! Which controllers run, in the syntax of kube-controller-manager's `--controllers`: `*` is all, `name` adds
//! one, `-name` removes one.
//!
//! Dashes and the suffix `controller` are ignored, so that Kubernetes' old and new names both match:
//! `garbagecollector` is `garbage-collector-controller`.

use std::collections::BTreeSet;
use std::str::FromStr;

use crate::registry::CONTROLLERS;

/// A set of controllers; by default the empty one.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Selection(BTreeSet<String>);

/// A list names a controller that does not exist.
#[derive(Debug, thiserror::Error)]
#[error("unknown controller {0:?}: expected one of {names}", names = short_names().join(", "))]
pub struct UnknownController(String);

impl Selection {
    /// Every controller.
    #[must_use]
    pub fn all() -> Self {
        Self(names().map(key).collect())
    }

    /// Whether none is selected.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Whether the controller of this name is selected.
    #[must_use]
    pub fn has(&self, name: &str) -> bool {
        self.0.contains(&key(name))
    }
}

impl FromStr for Selection {
    type Err = UnknownController;

    fn from_str(list: &str) -> Result<Self, UnknownController> {
        let all = Self::all();
        let mut added = BTreeSet::new();
        let mut removed = BTreeSet::new();
        for item in list.split(',').map(str::trim).filter(|item| !item.is_empty()) {
            if item == "*" {
                added.extend(all.0.iter().cloned());
                continue;
            }
            let (set, name) = match item.strip_prefix('-') {
                Some(name) => (&mut removed, name),
                None => (&mut added, item),
            };
            if !all.has(name) {
                return Err(UnknownController(name.to_owned()));
            }
            set.insert(key(name));
        }
        Ok(Self(&added - &removed))
    }
}

/// The names as they are listed to users: without the suffix, unless it is part of the kind.
fn short_names() -> Vec<String> {
    let shorten = |name: &str| match name {
        crate::replicationcontroller::NAME => name.replace('-', ""),
        _ => name.trim_end_matches("-controller").to_owned(),
    };
    names().map(shorten).collect()
}

fn names() -> impl Iterator<Item = &'static str> {
    CONTROLLERS.iter().map(|(name, _)| *name)
}

fn key(name: &str) -> String {
    name.replace('-', "").trim_end_matches("controller").to_owned()
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use coracle_client::Informers;
    use coracle_test_support::fake_api::FakeApi;
    use tokio_util::sync::CancellationToken;

    use super::*;
    use crate::{Config, Service};

    #[test]
    fn selection_syntax_matches_kube_controller_manager() {
        let parse = |list: &str| list.parse::<Selection>().unwrap();
        assert!(parse("").is_empty() && parse("-job").is_empty());
        assert_eq!(parse("*"), Selection::all());
        assert_eq!(
            parse("garbagecollector, namespace"),
            parse("namespace-controller,garbage-collector-controller")
        );
        assert!(parse("replicationcontroller-controller").has("replication-controller"));
        assert!(!parse("-job,*").has("job") && parse("-job,*").has("cronjob"));
        let error = "jobs".parse::<Selection>().unwrap_err().to_string();
        assert!(error.contains("pod-garbage-collector, replicaset, replicationcontroller, "), "{error}");
    }

    #[tokio::test]
    async fn every_name_starts_its_controller() {
        let client = FakeApi::default().client("controller");
        let stop = CancellationToken::new();
        let _stop = stop.clone().drop_guard();
        let config = Config {
            version: coracle_api::Version::CURRENT,
            cluster_cidr: "10.128.0.0/9".parse().unwrap(),
            node_mask: 18,
            load_balancer_range: None,
            root_ca_pem: String::new(),
            signer: None,
            token_signer: Some(Arc::new(|_, _| Ok(String::new()))),
            acme: None,
            clock: Default::default(),
            last_heartbeat: None,
            metrics: Default::default(),
        };
        let informers = Informers::new(client.clone(), stop.clone());
        let started_later = [
            coracle_apps_controller::NAME,
            coracle_upgrade_controller::NAME,
            crate::garbagecollector::NAME,
            crate::gatewayapi::NAME,
            crate::spinapp::NAME,
            crate::storageversionmigration::NAME,
        ];
        for name in names().filter(|name| !started_later.contains(name) && *name != crate::RESOURCE_QUOTA) {
            let metrics = coracle_metrics::Registry::default();
            let config = Config { metrics: metrics.clone(), ..config.clone() };
            let service = Service::new(config, client.clone(), informers.clone()).only(name.parse().unwrap());
            let mut running = service.run(stop.clone());
            assert!(futures::poll!(&mut running).is_pending());
            let text = metrics.scrape(None).await.unwrap();
            let series = text.split("coracle_controller_writes_total{controller=\"").skip(1);
            let started: Vec<String> = series.filter_map(|rest| rest.split('"').next()).map(key).collect();
            assert_eq!(started, [key(name)]);
        }
    }
}
