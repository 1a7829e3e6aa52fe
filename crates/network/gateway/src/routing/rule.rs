//! A compiled rule: the filters, backends and limits for a route's requests.

use std::sync::Arc;

use coracle_routing::gateway::table;
use coracle_routing::gateway::table::{
    Access, AuthServer, CookieAffinity, RuleSource, ServicePort, Timeouts,
};
use http::{HeaderMap, StatusCode};

use super::canary::Canary;
use super::filter::Filter;
use super::matcher::Regexes;
use crate::refusal::Refusal;
use crate::telemetry::RouteMetrics;
use crate::upstream::{Upstream, next_id};

/// See [`table::Rule`].
#[derive(Debug)]
pub(crate) struct Rule {
    pub(crate) source: RuleSource,
    pub(crate) filters: Vec<Filter>,
    pub(crate) backends: Vec<Backend>,
    pub(crate) timeouts: Timeouts,
    pub(crate) body_bytes_max: u64,
    pub(crate) affinity: Option<CookieAffinity>,
    canary: Option<Box<Canary>>,
    pub(crate) access: Option<Arc<Access>>,
    /// The server for external authentication, unless it depends on the request.
    pub(crate) auth_upstream: Option<Arc<Upstream>>,
    /// For requests that end before a backend is chosen.
    pub(crate) metrics: RouteMetrics,
}

/// See [`table::Backend`].
#[derive(Debug)]
pub(crate) struct Backend {
    /// Unique within this process.
    pub(crate) id: u64,
    weight: u64,
    target: Result<Arc<Upstream>, StatusCode>,
    pub(crate) filters: Vec<Filter>,
    pub(crate) metrics: RouteMetrics,
}

impl Rule {
    pub(super) fn new(
        rule: &table::Rule,
        regexes: &mut Regexes,
        upstream: &mut dyn FnMut(&ServicePort) -> Arc<Upstream>,
    ) -> Self {
        let auth_upstream = rule.access.as_ref().and_then(|access| match &access.external.as_ref()?.server {
            AuthServer::Fixed { port, .. } => Some(upstream(port)),
            AuthServer::SameHost => None,
        });
        let filters = rule.filters.iter().map(|filter| Filter::new(filter, upstream)).collect();
        let backend = |backend: &table::Backend| Backend {
            id: next_id(),
            weight: backend.weight.into(),
            target: match &backend.target {
                Ok(port) => Ok(upstream(port)),
                Err(status) => {
                    Err(StatusCode::from_u16(*status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR))
                }
            },
            filters: backend.filters.iter().map(|filter| Filter::new(filter, upstream)).collect(),
            metrics: RouteMetrics::default(),
        };
        Self {
            source: rule.source.clone(),
            filters,
            backends: rule.backends.iter().map(backend).collect(),
            timeouts: rule.timeouts,
            body_bytes_max: rule.body_bytes_max.unwrap_or(u64::MAX),
            affinity: rule.affinity.clone(),
            canary: rule.canary.as_ref().and_then(|canary| Canary::new(canary, regexes)).map(Box::new),
            access: rule.access.clone(),
            auth_upstream,
            metrics: RouteMetrics::default(),
        }
    }

    /// The canary's upstream, which is picked only if it has endpoints.
    pub(crate) fn canary_upstream(&self) -> Option<&Arc<Upstream>> {
        self.canary.as_ref()?;
        self.backends.get(1)?.target.as_ref().ok()
    }

    /// Picks the backend's index for an HTTP request. `session` is the endpoint in its affinity cookie.
    pub(crate) fn backend_for(&self, headers: &HeaderMap, session: Option<u64>) -> Result<usize, Refusal> {
        let Some(canary) = &self.canary else { return self.pick_backend() };
        let endpoints = |index: usize| Some(self.backends.get(index)?.target.as_ref().ok()?.endpoints());
        let is_selected = endpoints(1).is_some_and(|canary_endpoints| {
            canary.selects(headers, session, endpoints(0).as_deref(), &canary_endpoints)
        });
        if is_selected { Ok(1) } else { self.pick_backend() }
    }

    /// Picks a backend's index by weighted random choice.
    pub(crate) fn pick_backend(&self) -> Result<usize, Refusal> {
        let total: u64 = self.backends.iter().map(|backend| backend.weight).sum();
        let mut roll = if self.backends.len() > 1 && total > 0 { rand::random_range(0..total) } else { 0 };
        let index = self.backends.iter().position(|backend| {
            let is_hit = roll < backend.weight;
            roll = roll.saturating_sub(backend.weight);
            is_hit
        });
        index.ok_or_else(|| Refusal::new(StatusCode::INTERNAL_SERVER_ERROR, "the route has no backend"))
    }
}

impl Backend {
    pub(crate) fn upstream(&self) -> Result<&Arc<Upstream>, Refusal> {
        self.target.as_ref().map_err(|status| Refusal::misconfigured(*status))
    }
}
