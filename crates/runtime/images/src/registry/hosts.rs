//! Registry host configuration: mirrors, plain HTTP and custom CAs. Uses containerd's format, so one
//! directory can serve both:
//!
//! ```text
//! <config_dir>/<registry>/hosts.toml       for example docker.io/ or registry.example:5000/
//! <config_dir>/_default/hosts.toml         for every other registry
//! ```
//!
//! ```toml
//! server = "https://registry-1.docker.io"      # tried last; defaults to the registry itself
//!
//! [host."http://mirror.example:5000"]          # tried first, in this order
//! capabilities = ["pull", "resolve"]           # and "push"; defaults to all three
//! ca = "mirror-ca.pem"                         # or a list; relative to this file
//! client = [["cert.pem", "key.pem"]]           # or one file with both
//! skip_verify = false
//! override_path = false                        # true: do not append /v2 to the URL
//! [host."http://mirror.example:5000".header]
//! x-team = "boats"
//! ```
//!
//! The files are read on every pull, so changes need no restart. Unknown keys are errors. Loopback registries
//! use plain HTTP unless configured otherwise.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};

use http::{HeaderMap, HeaderName, HeaderValue, Uri};
use serde::Deserialize;

/// Docker Hub's API host.
const DOCKER_HUB: &str = "registry-1.docker.io";

/// A configuration file cannot be used.
#[derive(Debug, thiserror::Error)]
#[error("{}: {problem}", path.display())]
pub struct HostsError {
    /// The file.
    pub path: PathBuf,
    /// The reason the file is unusable.
    pub problem: String,
}

/// An operation that a server may be used for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Capability {
    /// The manifest of a tag.
    Resolve,
    /// Blobs, and manifests by digest.
    Pull,
    Push,
}

/// A server that has the images of a registry.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Endpoint {
    /// Scheme, host and path up to the repository's name, without a slash at its end.
    pub(crate) base: String,
    pub(crate) source: UrlSource,
    /// The upstream registry, if this is a mirror.
    pub(crate) mirror_of: Option<String>,
    pub(crate) resolve: bool,
    pub(crate) pull: bool,
    pub(crate) push: bool,
    pub(crate) headers: HeaderMap,
    pub(crate) tls: TlsSettings,
}

/// Who chose a registry's URL.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum UrlSource {
    /// It follows from an image's name. A tenant can serve such a URL even on loopback, through a NodePort.
    ImageName,
    /// The administrator or user of this machine configured it.
    Configuration,
}

/// TLS settings for a server: trusted CAs and the client certificate.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct TlsSettings {
    /// PEM of the CAs to trust instead of the system's; empty to use the system's.
    pub(crate) ca_pem: String,
    /// PEM of a certificate and its key.
    pub(crate) client: Option<(String, String)>,
    pub(crate) skip_verify: bool,
}

impl Endpoint {
    /// The default endpoint of an unconfigured registry.
    fn default_for(registry: &str) -> Self {
        let host = if registry == "docker.io" { DOCKER_HUB } else { registry };
        let scheme = if is_loopback(registry) { "http" } else { "https" };
        Self {
            base: format!("{scheme}://{host}/v2"),
            source: UrlSource::ImageName,
            mirror_of: None,
            resolve: true,
            pull: true,
            push: true,
            headers: HeaderMap::new(),
            tls: TlsSettings::default(),
        }
    }

    /// The endpoint of a cluster server, which serves the distribution API alongside the Kubernetes API.
    pub(crate) fn of_cluster(url: &str) -> Self {
        let base = format!("{}/v2", url.trim_end_matches('/'));
        Self { base, source: UrlSource::Configuration, ..Self::default_for("coracle.local") }
    }

    pub(crate) fn supports(&self, capability: Capability) -> bool {
        match capability {
            Capability::Resolve => self.resolve,
            Capability::Pull => self.pull,
            Capability::Push => self.push,
        }
    }
}

/// Per-host settings. At the top level of the file they apply to `server`, or else to the registry itself.
#[derive(Deserialize, Default)]
#[serde(deny_unknown_fields)]
struct Settings {
    capabilities: Option<Vec<String>>,
    ca: Option<OneOrMore>,
    client: Option<ClientFiles>,
    #[serde(default)]
    skip_verify: bool,
    #[serde(default)]
    override_path: bool,
    #[serde(default)]
    header: BTreeMap<String, OneOrMore>,
}

#[derive(Deserialize)]
#[serde(untagged)]
enum OneOrMore {
    One(String),
    More(Vec<String>),
}

impl OneOrMore {
    fn all(&self) -> &[String] {
        match self {
            Self::One(text) => std::slice::from_ref(text),
            Self::More(texts) => texts,
        }
    }
}

#[derive(Deserialize)]
#[serde(untagged)]
enum ClientFiles {
    Both(String),
    Pairs(Vec<OneOrMore>),
}

/// Returns the endpoints for `registry` in the order to try, from the first matching file in `config_dirs`.
///
/// # Errors
/// When there is a file that cannot be used.
pub(crate) fn endpoints(config_dirs: &[PathBuf], registry: &str) -> Result<Vec<Endpoint>, HostsError> {
    for config_dir in config_dirs {
        for name in [registry, "_default"] {
            let path = config_dir.join(name).join("hosts.toml");
            match coracle_util::text::read(&path) {
                Ok(text) => {
                    let read = parse(&text, &path, registry);
                    return read.map_err(|problem| HostsError { path, problem });
                }
                Err(error) if matches!(error.kind(), io::ErrorKind::NotFound) => {}
                Err(error) => return Err(HostsError { path, problem: error.to_string() }),
            }
        }
    }
    Ok(vec![Endpoint::default_for(registry)])
}

fn parse(text: &str, path: &Path, registry: &str) -> Result<Vec<Endpoint>, String> {
    let mut file: toml::Table = text.parse().map_err(|error: toml::de::Error| error.to_string())?;
    let mut take = |key: &str| file.remove(key);
    let hosts = match take("host") {
        None => toml::Table::new(),
        Some(toml::Value::Table(hosts)) => hosts,
        Some(_) => {
            return Err("host is not a table: expected a TOML section for each registry host".to_owned());
        }
    };
    let server = match take("server") {
        None => None,
        Some(toml::Value::String(url)) => Some(url),
        Some(_) => return Err("server is not a string: expected a quoted registry URL".to_owned()),
    };
    let server_settings: Settings = file.try_into().map_err(|error| error.to_string())?;
    let config_dir = path.parent().unwrap_or(Path::new("."));
    let mut found = Vec::new();
    for (url, settings) in hosts {
        let settings: Settings = settings.try_into().map_err(|error| format!("host {url:?}: {error}"))?;
        let endpoint = endpoint(&url, settings, config_dir, Some(registry));
        found.push(endpoint.map_err(|problem| format!("host {url:?}: {problem}"))?);
    }
    found.push(match server {
        Some(url) => endpoint(&url, server_settings, config_dir, None)?,
        None => {
            // As in containerd, the registry itself keeps all capabilities.
            let settings = Settings { capabilities: None, ..server_settings };
            let default = Endpoint::default_for(registry);
            Endpoint { source: default.source, ..endpoint(&default.base, settings, config_dir, None)? }
        }
    });
    Ok(found)
}

fn endpoint(
    url: &str,
    settings: Settings,
    config_dir: &Path,
    mirror_of: Option<&str>,
) -> Result<Endpoint, String> {
    let url = if url.contains("://") { url.to_owned() } else { format!("https://{url}") };
    let uri: Uri = url.parse().map_err(|error| format!("invalid URL {url:?}: {error}"))?;
    let authority = uri.authority().ok_or_else(|| format!("invalid URL {url:?}: missing host"))?;
    if !matches!(uri.scheme_str(), Some("http" | "https")) || uri.query().is_some() {
        return Err(format!(
            "invalid registry URL {url:?}: expected an http:// or https:// URL without a query"
        ));
    }
    let own = mirror_of.is_none_or(|registry| registry == authority.as_str());
    let path = uri.path().trim_end_matches('/');
    let path =
        if settings.override_path || path.ends_with("/v2") { path.to_owned() } else { format!("{path}/v2") };
    let known = ["pull", "resolve", "push"];
    let capabilities = settings.capabilities.unwrap_or_else(|| known.map(str::to_owned).to_vec());
    if let Some(unknown) = capabilities.iter().find(|name| !known.contains(&name.as_str())) {
        return Err(format!("unknown capability {unknown:?}: expected pull, resolve or push"));
    }
    let can = |name: &str| capabilities.iter().any(|capability| capability == name);
    let mut headers = HeaderMap::new();
    for (name, values) in &settings.header {
        for value in values.all() {
            let name =
                HeaderName::try_from(name.as_str()).map_err(|_| format!("invalid header name {name:?}"))?;
            let value =
                HeaderValue::try_from(value).map_err(|_| format!("invalid value for header {name}"))?;
            headers.append(name, value);
        }
    }
    Ok(Endpoint {
        base: format!("{}://{authority}{path}", uri.scheme_str().unwrap_or("https")),
        source: UrlSource::Configuration,
        mirror_of: mirror_of.filter(|_| !own).map(str::to_owned),
        resolve: can("resolve"),
        pull: can("pull"),
        push: can("push"),
        headers,
        tls: load_tls(settings.ca.as_ref(), settings.client.as_ref(), settings.skip_verify, config_dir)?,
    })
}

fn load_tls(
    ca: Option<&OneOrMore>,
    client: Option<&ClientFiles>,
    skip_verify: bool,
    config_dir: &Path,
) -> Result<TlsSettings, String> {
    let read = |name: &str| {
        let path = config_dir.join(name);
        coracle_util::text::read(&path).map_err(|error| format!("{}: {error}", path.display()))
    };
    let mut ca_pem = String::new();
    for name in ca.map_or(&[][..], OneOrMore::all) {
        ca_pem.push_str(&read(name)?);
        ca_pem.push('\n');
    }
    let client = match client.map(certificate_and_key).transpose()? {
        Some((certificate, key)) => Some((read(certificate)?, read(key)?)),
        None => None,
    };
    Ok(TlsSettings { ca_pem, client, skip_verify })
}

/// The file names of a client certificate and its key, which may be the same.
fn certificate_and_key(client: &ClientFiles) -> Result<(&str, &str), String> {
    match client {
        ClientFiles::Both(file) => Ok((file.as_str(), file.as_str())),
        ClientFiles::Pairs(pairs) => match pairs.as_slice() {
            [pair] => match pair.all() {
                [both] => Ok((both.as_str(), both.as_str())),
                [certificate, key] => Ok((certificate.as_str(), key.as_str())),
                _ => Err("client: expected a certificate file and a key file, or one file containing both"
                    .to_owned()),
            },
            _ => Err("client: expected exactly one certificate".to_owned()),
        },
    }
}

/// The host that credentials and tokens belong to: its name, and its port unless that is the scheme's default.
pub(super) fn host_of(uri: &Uri) -> String {
    let name = uri.host().unwrap_or_default().to_ascii_lowercase();
    match (uri.scheme_str(), uri.port_u16()) {
        (_, None) | (Some("https"), Some(443)) | (Some("http"), Some(80)) => name,
        (_, Some(port)) => format!("{name}:{port}"),
    }
}

/// Whether a registry is on loopback, where traffic cannot be intercepted.
pub(super) fn is_loopback(registry: &str) -> bool {
    let host = registry.rsplit_once(':').map_or(registry, |(host, _)| host);
    coracle_util::host::is_loopback(host)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    fn bases(found: &[Endpoint]) -> Vec<&str> {
        found.iter().map(|endpoint| endpoint.base.as_str()).collect()
    }

    #[test]
    fn uses_default_endpoints_without_hosts_file() {
        for (registry, base) in [
            ("docker.io", "https://registry-1.docker.io/v2"),
            ("ghcr.io", "https://ghcr.io/v2"),
            ("localhost:5000", "http://localhost:5000/v2"),
            ("127.0.0.2:5000", "http://127.0.0.2:5000/v2"),
        ] {
            assert_eq!(bases(&endpoints(&[], registry).unwrap()), [base]);
        }
    }

    #[test]
    fn parses_containerd_hosts_file() {
        let dir = tempfile::tempdir().unwrap();
        let config_dir = dir.path().join("docker.io");
        fs::create_dir(&config_dir).unwrap();
        fs::write(config_dir.join("ca.pem"), "PEM").unwrap();
        let text = r#"
            server = "https://registry-1.docker.io"
            [host."http://mirror:5000"]
              capabilities = ["pull", "resolve"]
              [host."http://mirror:5000".header]
                x-a = ["1", "2"]
            [host."https://cache.example/v2/hub"]
              override_path = true
              ca = "ca.pem"
              skip_verify = true
        "#;
        fs::write(config_dir.join("hosts.toml"), text).unwrap();
        let found = endpoints(&[dir.path().join("none"), dir.path().to_owned()], "docker.io").unwrap();
        let expected =
            ["http://mirror:5000/v2", "https://cache.example/v2/hub", "https://registry-1.docker.io/v2"];
        assert_eq!(bases(&found), expected);
        assert!(found[0].supports(Capability::Pull) && !found[0].supports(Capability::Push));
        assert_eq!(found[0].headers.get_all("x-a").iter().count(), 2);
        assert_eq!(found[0].mirror_of.as_deref(), Some("docker.io"));
        assert_eq!(found[2].mirror_of, None);
        assert_eq!(found[1].tls, TlsSettings { ca_pem: "PEM\n".into(), client: None, skip_verify: true });
        // Other registries have no hosts file until `_default` exists.
        assert_eq!(bases(&endpoints(&[dir.path().to_owned()], "a.io").unwrap()), ["https://a.io/v2"]);
        fs::create_dir(dir.path().join("_default")).unwrap();
        fs::write(dir.path().join("_default/hosts.toml"), "[host.'https://all.example']").unwrap();
        let found = endpoints(&[dir.path().to_owned()], "a.io").unwrap();
        assert_eq!(bases(&found), ["https://all.example/v2", "https://a.io/v2"]);
    }

    #[test]
    fn reports_invalid_hosts_files() {
        for (text, word) in [
            ("[host.'https://a']\ncapabilities = ['fly']", "fly"),
            ("[host.'https://a']\ndial_timeout = '3s'", "dial_timeout"),
            ("[host.'ftp://a']", "ftp"),
            ("server = 3", "string"),
            ("[host.'https://a']\nca = 'absent.pem'", "absent.pem"),
        ] {
            let problem = parse(text, Path::new("/nonexistent/hosts.toml"), "a.io").unwrap_err();
            assert!(problem.contains(word), "{problem}");
        }
    }

    #[test]
    fn top_level_settings_apply_without_a_server() {
        let found = parse("skip_verify = true", Path::new("hosts.toml"), "docker.io").unwrap();
        assert_eq!(bases(&found), ["https://registry-1.docker.io/v2"]);
        assert!(found[0].tls.skip_verify);
    }
}
