//! `/statusz` (KEP-4827) and `/flagz` (KEP-4828): version, uptime and settings. Plain text, unless the client
//! requests a `config.k8s.io` object.

use std::collections::{BTreeMap, BTreeSet};

use axum::body::Body;
use coracle_api::status::Status;
use coracle_api::{VERSION, Version, time};
use http::{HeaderMap, Response, StatusCode};
use jiff::Timestamp;
use serde_json::{Value, json};

use crate::endpoints::negotiate::accept_clauses;
use crate::endpoints::respond;
use crate::request::{Encoding, ObjectFormat, Query};
use crate::server::config::Config;

/// The component name on the pages.
const NAME: &str = "apiserver";
const GROUP: &str = "config.k8s.io";
/// The versions of the objects; all but the first are deprecated.
const VERSIONS: [&str; 2] = ["v1beta1", "v1alpha1"];
const OFFERED: [&str; 3] = ["application/json", "application/yaml", "text/plain"];
/// Top-level paths that `/statusz` does not list.
const NOT_FOR_DEBUGGING: [&str; 5] = ["api", "apis", "openapi", "openid", ".well-known"];

/// A page as both text and object.
pub(crate) struct Page {
    kind: &'static str,
    fields: Value,
    text: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum PageFormat {
    Text,
    /// An object of one of the [`VERSIONS`].
    Object(&'static str, Encoding),
}

impl Page {
    /// Builds `/statusz`: version, uptime and debugging paths.
    pub(crate) fn status(emulated: Version, started: Timestamp, now: Timestamp, paths: &[String]) -> Self {
        let dirs = paths.iter().filter_map(|path| path.split('/').nth(1));
        let dirs = dirs.filter(|dir| !dir.is_empty() && !NOT_FOR_DEBUGGING.contains(dir));
        let dirs: BTreeSet<String> = dirs.map(|dir| format!("/{dir}")).collect();
        let dirs: Vec<String> = dirs.into_iter().collect();
        let up_s = now.as_second().saturating_sub(started.as_second()).max(0);
        let binary = VERSION.trim_start_matches('v');
        let text = format!(
            "\nStarted: {}\nUp: {} hr {:02} min {:02} sec\nGo version: none\nBinary version: {binary}\n\
             Emulation version: {emulated}\nPaths: {}\n",
            started.strftime("%a %b %e %H:%M:%S UTC %Y"),
            up_s / 3600,
            up_s / 60 % 60,
            up_s % 60,
            dirs.join(" "),
        );
        let fields = json!({
            "startTime": time::format_seconds(started),
            "uptimeSeconds": up_s,
            "goVersion": "none",
            "binaryVersion": binary,
            "emulationVersion": emulated.to_string(),
            "paths": dirs,
        });
        Self { kind: "Statusz", fields, text }
    }

    /// Builds `/flagz`, with settings under their kube-apiserver flag names.
    pub(crate) fn flags(config: &Config) -> Self {
        let modes = match (config.always_allow, &config.authorization_webhook) {
            (true, _) => "[AlwaysAllow]",
            (false, Some(_)) => "[Node,RBAC,Webhook]",
            (false, None) => "[Node,RBAC]",
        };
        let flags = BTreeMap::from([
            ("authorization-mode", modes.to_owned()),
            ("bind-address", config.listen.ip().to_string()),
            ("max-requests-inflight", config.limits.requests_in_flight.to_string()),
            ("secure-port", config.listen.port().to_string()),
            ("service-account-issuer", format!("[{}]", config.token_signer.issuer())),
            ("service-cluster-ip-range", config.service_ranges.to_string()),
            ("service-node-port-range", format!("{}-{}", config.node_ports.start(), config.node_ports.end())),
        ]);
        let lines = flags.iter().map(|(name, value)| format!("{name}={value}\n"));
        let text = format!("\n{}", lines.collect::<String>());
        Self { kind: "Flagz", fields: json!({ "flags": flags }), text }
    }

    /// Renders the page in the client's preferred format.
    ///
    /// # Errors
    /// 406 unless it accepts text or names the object's group, version and kind.
    pub(crate) fn render(self, headers: &HeaderMap, query: &Query) -> Result<Response<Body>, Status> {
        let page = self.kind.to_ascii_lowercase();
        match negotiate_format(headers, self.kind).ok_or_else(|| Status::not_acceptable(&OFFERED))? {
            PageFormat::Text => {
                let head = format!(
                    "\n{NAME} {page}\nWarning: This endpoint is not meant to be machine parseable, has no formatting \
                     compatibility guarantees and is for debugging purposes only.\n"
                );
                Ok(respond::text(StatusCode::OK, head + &*self.text))
            }
            PageFormat::Object(version, encoding) => {
                let mut object = self.fields;
                object["kind"] = self.kind.into();
                object["apiVersion"] = format!("{GROUP}/{version}").into();
                object["metadata"] = json!({ "name": NAME });
                let pretty = query.flag("pretty") == Some(true);
                let format = ObjectFormat { encoding, pretty, ..ObjectFormat::default() };
                let mut response = respond::object(StatusCode::OK, &object, format);
                if version != VERSIONS[0] {
                    let warning = format!(
                        "This version of the {page} endpoint is deprecated. Please use a newer version."
                    );
                    respond::add_warning_headers(&mut response, &[warning]);
                }
                Ok(response)
            }
        }
    }
}

/// The first supported format in `Accept` order.
fn negotiate_format(headers: &HeaderMap, kind: &str) -> Option<PageFormat> {
    let clauses = accept_clauses(headers);
    if clauses.is_empty() {
        return Some(PageFormat::Text);
    }
    clauses.iter().find_map(|clause| {
        let Some(requested) = clause.parameter("as") else {
            return matches!(clause.media_type, "text/plain" | "text/*" | "*/*").then_some(PageFormat::Text);
        };
        let encoding = match clause.media_type {
            "application/json" | "application/*" | "*/*" => Encoding::Json,
            "application/yaml" => Encoding::Yaml,
            _ => return None,
        };
        let version = VERSIONS.into_iter().find(|version| clause.parameter("v") == Some(*version))?;
        (requested == kind && clause.parameter("g") == Some(GROUP))
            .then_some(PageFormat::Object(version, encoding))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use http::header::{ACCEPT, HeaderValue};

    #[test]
    fn structured_responses_require_full_media_type() {
        let rows = [
            ("", Some(PageFormat::Text)),
            ("*/*", Some(PageFormat::Text)),
            ("text/plain", Some(PageFormat::Text)),
            ("application/json", None),
            ("application/json;v=v1beta1;g=config.k8s.io", None),
            ("application/json;v=v1beta1;g=config.k8s.io;as=Flagz", None),
            (
                "application/json;v=v1beta1;g=config.k8s.io;as=Statusz",
                Some(PageFormat::Object("v1beta1", Encoding::Json)),
            ),
            (
                "application/yaml;v=v1alpha1;g=config.k8s.io;as=Statusz",
                Some(PageFormat::Object("v1alpha1", Encoding::Yaml)),
            ),
            ("application/json;v=v9;g=config.k8s.io;as=Statusz, */*", Some(PageFormat::Text)),
        ];
        for (accept, want) in rows {
            let mut headers = HeaderMap::new();
            headers.insert(ACCEPT, HeaderValue::from_static(accept));
            assert_eq!(negotiate_format(&headers, "Statusz"), want, "{accept}");
        }
    }

    #[test]
    fn statusz_reports_start_time() {
        let paths = ["/api/v1", "/healthz", "/healthz/ping", "/metrics", "/version"].map(str::to_owned);
        let now = Timestamp::from_second(3_725).unwrap();
        let page = Page::status(Version::CURRENT, Timestamp::UNIX_EPOCH, now, &paths);
        let began = "\nStarted: Thu Jan  1 00:00:00 UTC 1970\nUp: 1 hr 02 min 05 sec\n";
        assert!(page.text.starts_with(began), "{}", page.text);
        assert!(page.text.ends_with("\nPaths: /healthz /metrics /version\n"), "{}", page.text);
        assert_eq!(page.fields["uptimeSeconds"], 3_725);
    }
}
