//! Usage and configuration endpoints: `/stats/summary`, `/metrics` and the paths below it, `/traffic` and `/configz`.

use std::collections::HashMap;
use std::sync::Arc;

use axum::Json;
use axum::extract::{Query, RawQuery, State};
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use coracle_metrics::{CONTENT_TYPE, Exposition};
use coracle_traffic::Selection;
use serde_json::{Value, json};

use super::Host;
use crate::cri::CallError;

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

pub(super) async fn metrics(State(host): State<Arc<Host>>, RawQuery(query): RawQuery) -> Response {
    match host.config.metrics.scrape(query.as_deref()).await {
        Ok(text) => metrics_response(text),
        Err(error) => (StatusCode::BAD_REQUEST, format!("{error}\n")).into_response(),
    }
}

pub(super) async fn cadvisor_metrics(State(host): State<Arc<Host>>) -> Response {
    metrics_response(Exposition::of(&host.stats.cadvisor_metrics().await).encode())
}

pub(super) async fn resource_metrics(State(host): State<Arc<Host>>) -> Response {
    metrics_response(host.stats.resource_metrics().await)
}

pub(super) async fn probe_metrics(State(host): State<Arc<Host>>) -> Response {
    metrics_response(Exposition::of(&host.prober.metrics()).encode())
}

pub(super) async fn traffic(State(host): State<Arc<Host>>, Query(selection): Query<Selection>) -> Response {
    match &host.config.traffic {
        Some(history) => Json(history.report(&selection, jiff::Timestamp::now().as_second())).into_response(),
        None => (StatusCode::NOT_FOUND, "no gateway runs in the kubelet's process\n").into_response(),
    }
}

pub(super) async fn configz(State(host): State<Arc<Host>>) -> Json<Value> {
    Json(json!({ "kubeletconfig": host.config.configz() }))
}

fn metrics_response(text: String) -> Response {
    ([(header::CONTENT_TYPE, CONTENT_TYPE)], text).into_response()
}

fn failed(error: &CallError) -> Response {
    (StatusCode::INTERNAL_SERVER_ERROR, format!("{error}\n")).into_response()
}
