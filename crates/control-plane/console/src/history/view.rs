//! Filters samples for one stream and encodes them as JSON lines.

use std::collections::HashMap;
use std::fmt::Write as _;

use coracle_api::status::Status;
use coracle_api::user::UserInfo;
use http::Method;
use http::request::Parts;
use serde_json::json;

use super::series::{Sample, Series, SeriesKind};
use crate::api::ApiServer;
use crate::wire;

const METRICS: &str = "/apis/metrics.k8s.io/v1beta1";

/// The series that a client requested and is allowed to see.
pub(super) struct View {
    pub(super) kinds: Vec<SeriesKind>,
    pub(super) namespace: Option<String>,
    pub(super) name: Option<String>,
    /// The series IDs already sent to the client, by fingerprint.
    ids: HashMap<u64, usize>,
}

impl View {
    /// Builds a request's view, omitting kinds that the user may not list in `metrics.k8s.io`; 403 if none is
    /// left.
    pub(super) async fn authorized(
        api: &dyn ApiServer,
        user: &UserInfo,
        parts: &Parts,
    ) -> Result<Self, Status> {
        let named = |key| {
            wire::query_parameter(parts, key)
                .map(|text| wire::valid_name(&text).map(str::to_owned))
                .transpose()
        };
        let namespace = named("namespace")?;
        let name = named("name")?;
        let pods = match &namespace {
            Some(namespace) => format!("{METRICS}/namespaces/{namespace}/pods"),
            None => format!("{METRICS}/pods"),
        };
        let nodes = format!("{METRICS}/nodes");
        let mut kinds = Vec::new();
        let mut denial = None;
        for word in
            wire::query_parameter(parts, "kinds").unwrap_or("node,namespace,pod,route".into()).split(',')
        {
            let (kind, path) = match word {
                "node" => (SeriesKind::Node, &nodes),
                "namespace" => (SeriesKind::Namespace, &pods),
                "pod" => (SeriesKind::Pod, &pods),
                "route" => (SeriesKind::Route, &pods),
                _ => return Err(Status::bad_request(format!("unknown series kind {word:?}"))),
            };
            if !kinds.contains(&kind) {
                match api.authorize(user, Method::GET, path).await {
                    Ok(()) => kinds.push(kind),
                    Err(status) => denial = Some(status),
                }
            }
        }
        match denial {
            Some(status) if kinds.is_empty() => Err(status),
            _ => Ok(Self { kinds, namespace, name, ids: HashMap::new() }),
        }
    }

    /// The first line.
    pub(super) fn encode_header(&self) -> String {
        format!("{}\n", json!({"kinds": self.kinds}))
    }

    /// Whether the sample has data for all kinds in this view. Clients show a missing point as zero.
    pub(super) fn includes(&self, sample: &Sample) -> bool {
        !sample.has_only_routes || self.kinds == [SeriesKind::Route]
    }

    /// Encodes a sample as one line. Formatted by hand, since an hour has a quarter of a million points.
    pub(super) fn encode_sample(&mut self, sample: &Sample) -> String {
        let mut introduced = Vec::new();
        let mut points = String::new();
        for (series, values) in sample.points() {
            if !self.matches(series) {
                continue;
            }
            let next = self.ids.len();
            let id = *self.ids.entry(series.fingerprint).or_insert(next);
            if id == next {
                let mut series = json!(series);
                series["id"] = id.into();
                introduced.push(series);
            }
            // Writing to a String cannot fail.
            let _ = write!(points, "{}[{id}", if points.is_empty() { "" } else { "," });
            for value in values {
                let _ = if value.is_finite() { write!(points, ",{value}") } else { write!(points, ",null") };
            }
            points.push(']');
        }
        format!("{{\"time\":{},\"series\":{},\"points\":[{points}]}}\n", sample.time, json!(introduced))
    }

    fn matches(&self, series: &Series) -> bool {
        let is =
            |filter: &Option<String>, value: &str| filter.as_deref().is_none_or(|filter| filter == value);
        self.kinds.contains(&series.kind)
            && (series.kind == SeriesKind::Node || is(&self.namespace, &series.namespace))
            && is(&self.name, &series.name)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn series_is_announced_once_and_filtered_by_namespace() {
        let mut sample = Sample::at(7);
        sample.add(Series::new(SeriesKind::Node, "", "n"), &[1.0, 2.0]);
        sample.add(Series::new(SeriesKind::Pod, "other", "p"), &[1.0, 2.0]);
        sample.add(Series::new(SeriesKind::Pod, "own", "p"), &[0.25]);
        let kinds = vec![SeriesKind::Pod];
        let namespace = Some("own".to_owned());
        let mut view = View { kinds, namespace, name: None, ids: HashMap::new() };
        let mut line = || serde_json::from_str::<serde_json::Value>(&view.encode_sample(&sample)).unwrap();
        let series = json!([{"id": 0, "kind": "pod", "namespace": "own", "name": "p"}]);
        assert_eq!(line(), json!({"time": 7, "series": series, "points": [[0, 0.25, null]]}));
        assert_eq!(line(), json!({"time": 7, "series": [], "points": [[0, 0.25, null]]}));
    }
}
