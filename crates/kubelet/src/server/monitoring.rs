//! Usage and configuration endpoints: `/stats/summary`, `/metrics/resource`, `/metrics/probes` and
//! `/configz`.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use axum::Json;
use axum::extract::{Query, State};
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use prometheus_client::encoding::prometheus_text;
use serde_json::{Value, json};

use super::Host;
use crate::cri::CallError;
use crate::stats;

pub(super) async fn summary(
    State(host): State<Arc<Host>>,
    Query(query): Query<HashMap<String, String>>,
) -> Response {
    let only_cpu_and_memory = query.get("only_cpu_and_memory").is_some_and(|value| value == "true");
    match host.stats.usage().await {
        Ok(usage) => Json(host.stats.summary(&usage, only_cpu_and_memory).await).into_response(),
        Err(error) => failed(&error),
    }
}

pub(super) async fn resource_metrics(State(host): State<Arc<Host>>) -> Response {
    let pods: BTreeMap<_, _> =
        host.pods.all().iter().map(|entry| (entry.id.uid.clone(), entry.id.clone())).collect();
    match host.stats.usage().await {
        Ok(usage) => {
            ([(header::CONTENT_TYPE, prometheus_text::CONTENT_TYPE)], stats::resource_metrics(&usage, &pods))
                .into_response()
        }
        Err(error) => failed(&error),
    }
}

pub(super) async fn probe_metrics(State(host): State<Arc<Host>>) -> Response {
    ([(header::CONTENT_TYPE, prometheus_text::CONTENT_TYPE)], host.prober.render_metrics()).into_response()
}

pub(super) async fn configz(State(host): State<Arc<Host>>) -> Json<Value> {
    Json(json!({ "kubeletconfig": host.config.configz() }))
}

fn failed(error: &CallError) -> Response {
    (StatusCode::INTERNAL_SERVER_ERROR, format!("{error}\n")).into_response()
}
