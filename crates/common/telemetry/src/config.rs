//! Reads the standard `OTEL_*` environment variables.
//!
//! The OpenTelemetry crates fall back to a default when a value is invalid. This module rejects it instead.

use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

use coracle_hint::Hints;
use coracle_pki::Credential;
use coracle_pki::tls::{self, Identity};
use http::{HeaderName, HeaderValue, Uri};
use opentelemetry::KeyValue;
use percent_encoding::percent_decode_str;
use rustls::ClientConfig;
use serde::{Deserialize, Serialize};

use crate::propagation::Propagators;

/// The default number of queued records. The specification's 2,048 is meant for one application, not for a node.
const QUEUE_RECORDS_DEFAULT: u32 = 16_384;
const BATCH_RECORDS_DEFAULT: u32 = 512;

/// What a node exports, and where. The default exports nothing.
#[derive(Debug, Clone, Default)]
pub struct Config {
    pub(crate) traces: Option<TraceConfig>,
    pub(crate) logs: Option<ExportConfig>,
    /// The attributes of the node, including the gateway's `service.name`.
    pub(crate) resource: Vec<KeyValue>,
}

#[derive(Debug, Clone)]
pub(crate) struct TraceConfig {
    pub(crate) export: ExportConfig,
    pub(crate) settings: TraceSettings,
}

/// How spans are sampled and propagated. Worker processes receive it, so it must not contain secrets.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(crate) struct TraceSettings {
    /// Whether a span with a parent is sampled exactly if the parent is.
    pub(crate) follows_parent: bool,
    /// The fraction of other spans that are sampled.
    pub(crate) ratio: f64,
    pub(crate) propagators: Propagators,
}

/// How one signal is exported. `opentelemetry-otlp` reads the headers and the compression itself.
#[derive(Debug, Clone)]
pub(crate) struct ExportConfig {
    pub(crate) url: Uri,
    pub(crate) is_grpc: bool,
    pub(crate) tls: Arc<ClientConfig>,
    /// The limit for one batch, including retries.
    pub(crate) timeout: Duration,
    /// How long a record waits for others to join its batch.
    pub(crate) delay: Duration,
    pub(crate) queue_records: usize,
    pub(crate) batch_records: usize,
}

/// An environment variable has an invalid or unsupported value. The value is omitted, since it can be a credential.
#[derive(Debug, thiserror::Error)]
#[error("invalid {variable}: {problem}")]
pub struct ConfigError {
    variable: String,
    problem: String,
    #[source]
    hints: Option<Hints>,
}

impl Config {
    /// Reads the environment of this process.
    ///
    /// # Errors
    /// If a variable that applies is invalid, or names a file that cannot be used.
    pub fn from_env() -> Result<Self, ConfigError> {
        Self::from_variables(&|name| Some(std::env::var_os(name)?.to_string_lossy().into_owned()))
    }

    /// Like [`Self::from_env`], but calls `lookup` for each variable. The exporter always takes its headers and
    /// compression from the process's environment.
    ///
    /// # Errors
    /// As [`Self::from_env`].
    pub fn from_variables(lookup: &dyn Fn(&str) -> Option<String>) -> Result<Self, ConfigError> {
        let env = Environment(lookup);
        if env.get("OTEL_SDK_DISABLED").boolean()? {
            return Ok(Self::default());
        }
        let traces = env.export(&TRACES)?;
        let logs = env.export(&LOGS)?;
        if traces.is_none() && logs.is_none() {
            return Ok(Self::default());
        }
        let traces = match traces {
            Some(export) => Some(TraceConfig { export, settings: env.trace_settings()? }),
            None => None,
        };
        Ok(Self { traces, logs, resource: env.resource()? })
    }
}

/// The variable names and defaults of a signal.
struct Signal {
    name: &'static str,
    batch_prefix: &'static str,
    path: &'static str,
    /// Whether an endpoint suffices to enable it.
    is_default: bool,
    delay_ms: u32,
}

const TRACES: Signal =
    Signal { name: "TRACES", batch_prefix: "OTEL_BSP", path: "v1/traces", is_default: true, delay_ms: 5000 };
const LOGS: Signal =
    Signal { name: "LOGS", batch_prefix: "OTEL_BLRP", path: "v1/logs", is_default: false, delay_ms: 1000 };

struct Environment<'a>(&'a dyn Fn(&str) -> Option<String>);

impl Environment<'_> {
    fn export(&self, signal: &Signal) -> Result<Option<ExportConfig>, ConfigError> {
        let exporter = self.get(format!("OTEL_{}_EXPORTER", signal.name));
        let is_requested = exporter.choice(&[("otlp", true), ("none", false)])?;
        let endpoint = self.otlp(signal, "ENDPOINT");
        match (is_requested, &endpoint.value) {
            (Some(true), None) => {
                let hints = Some("set OTEL_EXPORTER_OTLP_ENDPOINT".into());
                return Err(ConfigError { hints, ..exporter.invalid("no endpoint is set") });
            }
            (_, Some(_)) if is_requested.unwrap_or(signal.is_default) => {}
            _ => return Ok(None),
        }
        let is_grpc = self
            .otlp(signal, "PROTOCOL")
            .choice(&[("http/protobuf", false), ("grpc", true)])?
            .unwrap_or(false);
        self.otlp(signal, "COMPRESSION").choice(&[("gzip", ()), ("none", ())])?;
        check_headers(&self.otlp(signal, "HEADERS"))?;
        let batch =
            |name: &str, default| self.get(format!("{}_{name}", signal.batch_prefix)).positive(default);
        let timeout_ms = self.otlp(signal, "TIMEOUT").positive(10_000)?.min(batch("EXPORT_TIMEOUT", 30_000)?);
        let url = self.url(signal, &endpoint, is_grpc)?;
        Ok(Some(ExportConfig {
            tls: Arc::new(self.tls(signal, &endpoint, &url)?),
            url,
            is_grpc,
            timeout: Duration::from_millis(timeout_ms.into()),
            delay: Duration::from_millis(batch("SCHEDULE_DELAY", signal.delay_ms)?.into()),
            queue_records: batch("MAX_QUEUE_SIZE", QUEUE_RECORDS_DEFAULT)? as usize,
            batch_records: batch("MAX_EXPORT_BATCH_SIZE", BATCH_RECORDS_DEFAULT)? as usize,
        }))
    }

    fn url(&self, signal: &Signal, endpoint: &Variable, is_grpc: bool) -> Result<Uri, ConfigError> {
        let mut text = endpoint.value.clone().unwrap_or_default();
        if is_grpc && !text.contains("://") {
            let scheme = if self.otlp(signal, "INSECURE").boolean()? { "http" } else { "https" };
            text = format!("{scheme}://{text}");
        } else if !is_grpc && !endpoint.name.contains(signal.name) {
            text = format!("{}/{}", text.trim_end_matches('/'), signal.path);
        }
        let is_valid = |url: &Uri| {
            matches!(url.scheme_str(), Some("http" | "https"))
                && url.authority().is_some_and(|authority| !authority.as_str().contains('@'))
        };
        let url = text.parse::<Uri>().ok().filter(is_valid);
        url.ok_or_else(|| endpoint.invalid("expected an http:// or https:// URL without credentials"))
    }

    fn tls(&self, signal: &Signal, endpoint: &Variable, url: &Uri) -> Result<ClientConfig, ConfigError> {
        if url.scheme_str() == Some("http") {
            // It is never used, so the system's CAs are not loaded.
            let builder = ClientConfig::builder_with_provider(Arc::new(tls::ring_provider()));
            let builder =
                builder.with_safe_default_protocol_versions().map_err(|error| endpoint.invalid(error))?;
            return Ok(builder.with_root_certificates(rustls::RootCertStore::empty()).with_no_client_auth());
        }
        let [ca, certificate, key] =
            ["CERTIFICATE", "CLIENT_CERTIFICATE", "CLIENT_KEY"].map(|name| self.otlp(signal, name));
        let identity = match (certificate.file()?, key.file()?) {
            (Some(cert_pem), Some(key_pem)) => Some(
                Identity::new(&Credential { cert_pem, key_pem })
                    .map_err(|error| certificate.invalid(error))?,
            ),
            (Some(_), None) => return Err(certificate.invalid(format!("{} is not set", key.name))),
            (None, Some(_)) => return Err(key.invalid(format!("{} is not set", certificate.name))),
            (None, None) => None,
        };
        match ca.file()? {
            Some(pem) => tls::third_party_client(identity.as_ref(), &pem).map_err(|error| ca.invalid(error)),
            None => tls::public_client(identity.as_ref()).map_err(|error| endpoint.invalid(error)),
        }
    }

    fn trace_settings(&self) -> Result<TraceSettings, ConfigError> {
        // Whether the sampler follows the parent span, and its fixed decision, if any.
        let samplers = [
            ("always_on", (false, Some(true))),
            ("always_off", (false, Some(false))),
            ("traceidratio", (false, None)),
            ("parentbased_always_on", (true, Some(true))),
            ("parentbased_always_off", (true, Some(false))),
            ("parentbased_traceidratio", (true, None)),
        ];
        let (follows_parent, decision) =
            self.get("OTEL_TRACES_SAMPLER").choice(&samplers)?.unwrap_or((true, Some(true)));
        let ratio = match decision {
            Some(true) => 1.0,
            Some(false) => 0.0,
            None => {
                let argument = self.get("OTEL_TRACES_SAMPLER_ARG");
                let ratio =
                    argument.number(|ratio: &f64| (0.0..=1.0).contains(ratio), "a number from 0 to 1")?;
                ratio.unwrap_or(1.0)
            }
        };
        Ok(TraceSettings { follows_parent, ratio, propagators: self.propagators()? })
    }

    fn propagators(&self) -> Result<Propagators, ConfigError> {
        let variable = self.get("OTEL_PROPAGATORS");
        let mut propagators = Propagators { trace_context: false, baggage: false };
        for name in variable.value.as_deref().unwrap_or("tracecontext").split(',') {
            match &*name.trim().to_ascii_lowercase() {
                "tracecontext" => propagators.trace_context = true,
                "baggage" => propagators.baggage = true,
                "none" => {}
                _ => return Err(variable.invalid("expected a list of tracecontext, baggage, or none")),
            }
        }
        Ok(propagators)
    }

    fn resource(&self) -> Result<Vec<KeyValue>, ConfigError> {
        let mut pairs = self.get("OTEL_RESOURCE_ATTRIBUTES").pairs()?;
        pairs.extend(self.get("OTEL_SERVICE_NAME").value.map(|name| ("service.name".to_owned(), name)));
        Ok(pairs.into_iter().map(|(key, value)| KeyValue::new(key, value)).collect())
    }

    /// An exporter's variable for one signal, or else the one for all signals.
    fn otlp(&self, signal: &Signal, suffix: &str) -> Variable {
        let specific = self.get(format!("OTEL_EXPORTER_OTLP_{}_{suffix}", signal.name));
        if specific.value.is_some() { specific } else { self.get(format!("OTEL_EXPORTER_OTLP_{suffix}")) }
    }

    fn get(&self, name: impl Into<String>) -> Variable {
        let name = name.into();
        Variable { value: self.0(&name).filter(|value| !value.is_empty()), name }
    }
}

fn check_headers(variable: &Variable) -> Result<(), ConfigError> {
    let is_valid = |(name, value): &(String, String)| {
        HeaderName::from_str(name).is_ok() && HeaderValue::from_str(value).is_ok()
    };
    if variable.pairs()?.iter().all(is_valid) {
        Ok(())
    } else {
        Err(variable.invalid("expected HTTP headers"))
    }
}

/// An environment variable. An empty one counts as unset.
struct Variable {
    name: String,
    value: Option<String>,
}

impl Variable {
    fn choice<T: Copy>(&self, choices: &[(&str, T)]) -> Result<Option<T>, ConfigError> {
        let Some(value) = &self.value else { return Ok(None) };
        let found = choices.iter().find(|(name, _)| name.eq_ignore_ascii_case(value));
        found.map(|(_, choice)| Some(*choice)).ok_or_else(|| {
            let names: Vec<_> = choices.iter().map(|(name, _)| *name).collect();
            self.invalid(format!("expected one of {}", names.join(", ")))
        })
    }

    fn boolean(&self) -> Result<bool, ConfigError> {
        Ok(self.choice(&[("true", true), ("false", false)])?.unwrap_or(false))
    }

    fn positive(&self, default: u32) -> Result<u32, ConfigError> {
        Ok(self.number(|number: &u32| *number > 0, "a positive integer")?.unwrap_or(default))
    }

    fn number<T: FromStr>(&self, is_valid: fn(&T) -> bool, expected: &str) -> Result<Option<T>, ConfigError> {
        let Some(value) = &self.value else { return Ok(None) };
        let number = value.parse().ok().filter(is_valid);
        number.map(Some).ok_or_else(|| self.invalid(format!("expected {expected}")))
    }

    /// Parses `key=value,...`, where the values are percent-encoded.
    fn pairs(&self) -> Result<Vec<(String, String)>, ConfigError> {
        let parse = |pair: &str| {
            let (key, value) = pair.split_once('=').filter(|(key, _)| !key.trim().is_empty())?;
            Some((key.trim().to_owned(), percent_decode_str(value.trim()).decode_utf8().ok()?.into_owned()))
        };
        let pairs: Option<_> =
            self.value.as_deref().unwrap_or_default().split_terminator(',').map(parse).collect();
        pairs.ok_or_else(|| self.invalid("expected key=value pairs, separated by commas"))
    }

    fn file(&self) -> Result<Option<String>, ConfigError> {
        let Some(path) = &self.value else { return Ok(None) };
        let text = coracle_util::text::read(path);
        text.map(Some).map_err(|error| self.invalid(format!("failed to read {path}: {error}")))
    }

    fn invalid(&self, problem: impl ToString) -> ConfigError {
        ConfigError { variable: self.name.clone(), problem: problem.to_string(), hints: None }
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    /// Parses `NAME=value ...`. `OTEL_` is implied, and `*` stands for `EXPORTER_OTLP_`.
    pub(crate) fn parse(line: &str) -> Result<Config, ConfigError> {
        let line = line.replace('*', "EXPORTER_OTLP_");
        Config::from_variables(&|name| {
            let prefix = format!("{}=", name.strip_prefix("OTEL_")?);
            line.split_whitespace().find_map(|pair| pair.strip_prefix(&prefix)).map(str::to_owned)
        })
    }

    #[test]
    fn selects_signals_and_endpoints() {
        for (line, traces, logs) in [
            ("", "", ""),
            ("*ENDPOINT= TRACES_SAMPLER=unused", "", ""),
            ("*ENDPOINT=http://a SDK_DISABLED=TRUE", "", ""),
            ("*ENDPOINT=http://a:1/b/", "http://a:1/b/v1/traces", ""),
            ("*ENDPOINT=http://a TRACES_EXPORTER=none LOGS_EXPORTER=otlp", "", "http://a/v1/logs"),
            (
                "*ENDPOINT=http://a *TRACES_ENDPOINT=http://b/c LOGS_EXPORTER=otlp",
                "http://b/c",
                "http://a/v1/logs",
            ),
            ("*ENDPOINT=a:1 *PROTOCOL=grpc *INSECURE=true", "http://a:1/", ""),
        ] {
            let config = parse(line).unwrap();
            let urls = [config.traces.map(|traces| traces.export), config.logs]
                .map(|export| export.map(|export| export.url.to_string()).unwrap_or_default());
            assert_eq!(urls, [traces, logs], "{line}");
        }
    }

    #[test]
    fn rejects_unsupported_values_without_printing_them() {
        for (line, expected) in [
            ("TRACES_EXPORTER=zipkin", "OTEL_TRACES_EXPORTER: expected one of otlp, none"),
            ("*PROTOCOL=http/json", "OTLP_PROTOCOL: expected one of http/protobuf, grpc"),
            ("*TRACES_COMPRESSION=zstd", "OTLP_TRACES_COMPRESSION: expected one of gzip, none"),
            ("*TRACES_ENDPOINT=a:4318", "TRACES_ENDPOINT: expected an http://"),
            ("*TRACES_ENDPOINT=http://user:secret@a", "without credentials"),
            ("*HEADERS=secret", "HEADERS: expected key=value"),
            ("*HEADERS=a=secret%0A", "HEADERS: expected HTTP headers"),
            ("*TIMEOUT=10s", "TIMEOUT: expected a positive integer"),
            ("*TRACES_ENDPOINT=https://a *CERTIFICATE=/missing", "CERTIFICATE: failed to read /missing"),
            ("BSP_MAX_QUEUE_SIZE=0", "OTEL_BSP_MAX_QUEUE_SIZE: expected a positive integer"),
            ("TRACES_SAMPLER=xray", "OTEL_TRACES_SAMPLER: expected one of always_on,"),
            ("TRACES_SAMPLER=traceidratio TRACES_SAMPLER_ARG=2", "_ARG: expected a number from 0 to 1"),
            ("PROPAGATORS=tracecontext,b3", "OTEL_PROPAGATORS: expected a list"),
            ("RESOURCE_ATTRIBUTES=a", "OTEL_RESOURCE_ATTRIBUTES: expected key=value"),
        ] {
            let error = parse(&format!("*ENDPOINT=http://a {line}")).unwrap_err().to_string();
            assert!(error.contains(expected) && !error.contains("secret"), "{line}: {error}");
        }
        assert!(parse("LOGS_EXPORTER=otlp").unwrap_err().to_string().contains("no endpoint is set"));
    }
}
