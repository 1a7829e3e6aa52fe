//! Matches a pod's pull secrets to an image, by the rules of Kubernetes' credential provider: an entry names
//! a registry, with `*` and `?` within each label of the host name, and optionally a path prefix. The most
//! specific entry is tried first.

use std::collections::BTreeMap;

use coracle_api::encoding::decode_base64;
use k8s_openapi::api::core::v1::Secret;
use serde::Deserialize;
use sha2::{Digest as _, Sha256};

/// Docker's own registry, as its configuration files name it.
const DOCKER_HUB: &str = "index.docker.io";

/// Registry credentials.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(default)]
pub struct Login {
    /// Name.
    pub username: String,
    /// Password, or a token that stands for one.
    pub password: String,
    /// Name and password together: base64 of `name:password`.
    auth: String,
    /// An OAuth refresh token.
    #[serde(rename = "identitytoken")]
    pub identity_token: String,
    /// A bearer token for the registry.
    #[serde(rename = "registrytoken")]
    pub registry_token: String,
}

/// `kubernetes.io/dockerconfigjson`; the older `kubernetes.io/dockercfg` is what is in `auths`.
#[derive(Deserialize)]
struct DockerConfig {
    #[serde(default)]
    auths: BTreeMap<String, Login>,
}

/// The logins in `secrets` that match `image`, most specific first, each with its Secret. Malformed Secrets
/// and those without a Docker config are skipped.
pub fn logins<'a>(secrets: impl IntoIterator<Item = &'a Secret>, image: &str) -> Vec<(Login, &'a Secret)> {
    let image = qualified_name(image);
    let mut found: Vec<(String, (Login, &Secret))> = Vec::new();
    for secret in secrets {
        for (server, login) in parse_secret(secret) {
            let key = key(&server);
            if matches(&key, &image) {
                found.push((key, (login.decode_auth(), secret)));
            }
        }
    }
    // The longer path is more specific.
    found.sort_by(|(a, _), (b, _)| b.cmp(a));
    found.into_iter().map(|(_, login)| login).collect()
}

fn parse_secret(secret: &Secret) -> BTreeMap<String, Login> {
    let data = |key: &str| secret.data.as_ref()?.get(key).map(|bytes| bytes.0.as_slice());
    if let Some(text) = data(".dockerconfigjson") {
        return serde_json::from_slice::<DockerConfig>(text).map(|config| config.auths).unwrap_or_default();
    }
    data(".dockercfg").and_then(|text| serde_json::from_slice(text).ok()).unwrap_or_default()
}

impl Login {
    /// A SHA-256 hash that identifies the login without revealing it.
    pub fn fingerprint(&self) -> String {
        let Self { username, password, auth, identity_token, registry_token } = self;
        let mut digest = Sha256::new();
        for part in [username, password, auth, identity_token, registry_token] {
            digest.update(part.len().to_be_bytes());
            digest.update(part);
        }
        hex::encode(digest.finalize())
    }

    /// Decodes `auth` into the user name and password, unless one of them is set.
    fn decode_auth(mut self) -> Self {
        // The kubelet also accepts this field without padding.
        let auth = self.auth.trim();
        let decoded =
            ["", "=", "=="].iter().find_map(|padding| decode_base64(&format!("{auth}{padding}")).ok());
        let decoded = decoded.and_then(|pair| String::from_utf8(pair).ok());
        if let Some((name, password)) = decoded.as_deref().and_then(|pair| pair.split_once(':'))
            && self.username.is_empty()
            && self.password.is_empty()
        {
            self.username = name.to_owned();
            self.password = password.trim_end_matches('\0').to_owned();
        }
        self.auth.clear();
        self
    }
}

/// Host and path of a server that a secret names, without scheme and API version.
fn key(server: &str) -> String {
    let rest = server.split_once("://").map_or(server, |(_, rest)| rest);
    let (host, path) = rest.split_once('/').unwrap_or((rest, ""));
    let host = if host == "docker.io" { DOCKER_HUB } else { host };
    let path = path.strip_prefix("v1/").or(path.strip_prefix("v2/")).unwrap_or(path);
    let path = if matches!(path, "v1" | "v2") { "" } else { path };
    if path.is_empty() { host.to_owned() } else { format!("{host}/{path}") }
}

/// An image's host and path; the host defaults to Docker Hub.
fn qualified_name(image: &str) -> String {
    match image.split_once('/') {
        Some(("docker.io", rest)) => format!("{DOCKER_HUB}/{rest}"),
        Some((host, _)) if host.contains(['.', ':']) || host == "localhost" => image.to_owned(),
        _ => format!("{DOCKER_HUB}/{image}"),
    }
}

fn matches(key: &str, image: &str) -> bool {
    let (host, path) = key.split_once('/').unwrap_or((key, ""));
    let (image_host, image_path) = image.split_once('/').unwrap_or((image, ""));
    let split = |host: &str| -> (Vec<String>, Option<String>) {
        let (name, port) = match host.rsplit_once(':') {
            Some((name, port)) => (name, Some(port.to_owned())),
            None => (host, None),
        };
        (name.split('.').map(str::to_owned).collect(), port)
    };
    let (patterns, port) = split(host);
    let (labels, image_port) = split(image_host);
    port == image_port
        && patterns.len() == labels.len()
        && patterns
            .iter()
            .zip(&labels)
            .all(|(pattern, part)| glob_matches(pattern.as_bytes(), part.as_bytes()))
        && image_path.starts_with(path)
}

/// Whether `text` matches a glob with `*` and `?`.
fn glob_matches(pattern: &[u8], text: &[u8]) -> bool {
    // `retry` is the backtracking point: the last `*` and the position in `text` it has reached.
    let mut p = 0;
    let mut t = 0;
    let mut retry = None;
    while t < text.len() {
        match pattern.get(p) {
            Some(b'*') => {
                retry = Some((p, t));
                p += 1;
            }
            Some(c) if *c == b'?' || *c == text[t] => (p, t) = (p + 1, t + 1),
            _ => match retry {
                Some((star, from)) => {
                    retry = Some((star, from + 1));
                    p = star + 1;
                    t = from + 1;
                }
                None => return false,
            },
        }
    }
    pattern[p..].iter().all(|c| *c == b'*')
}

#[cfg(test)]
mod tests {
    use super::*;
    use k8s_openapi::ByteString;

    fn secret(key: &str, text: &str) -> Secret {
        let data = BTreeMap::from([(key.to_owned(), ByteString(text.as_bytes().to_vec()))]);
        Secret { data: Some(data), ..Secret::default() }
    }

    #[test]
    fn registry_matching_follows_upstream() {
        for (server, image, fits) in [
            ("https://index.docker.io/v1/", "busybox", true),
            ("https://index.docker.io/v1/", "docker.io/team/app:v1", true),
            ("https://index.docker.io/v1/", "quay.io/team/app", false),
            ("quay.io", "quay.io/team/app", true),
            ("quay.io/team", "quay.io/team/app", true),
            ("quay.io/other", "quay.io/team/app", false),
            ("*.registry.io", "eu.registry.io/x", true),
            ("*.registry.io", "registry.io/x", false),
            ("*.io", "a.b.io/x", false),
            ("e?.registry.io", "eu.registry.io/x", true),
            ("host:5000", "host:5000/x", true),
            ("host", "host:5000/x", false),
            ("localhost", "localhost/x", true),
        ] {
            assert_eq!(matches(&key(server), &qualified_name(image)), fits, "{server} {image}");
        }
    }

    #[test]
    fn both_kinds_of_secrets_are_read() {
        let new =
            r#"{"auths":{"a.io":{"auth":"bWU6c2VjcmV0"},"a.io/team":{"username":"team","password":"p"}}}"#;
        let old = r#"{"https://a.io/v1/":{"identitytoken":"t"}}"#;
        let secrets = [secret(".dockerconfigjson", new), secret(".dockercfg", old), secret("x", "y")];
        let found = logins(&secrets, "a.io/team/app:v1");
        let names: Vec<&str> = found.iter().map(|(login, _)| login.username.as_str()).collect();
        assert_eq!(names, ["team", "me", ""]);
        assert_eq!((found[1].0.password.as_str(), found[2].0.identity_token.as_str()), ("secret", "t"));
        assert!(std::ptr::eq(found[2].1, &secrets[1]));
        assert_ne!(found[0].0.fingerprint(), found[1].0.fingerprint());
        assert!(logins(&[secret(".dockerconfigjson", "{")], "a.io/x").is_empty());
    }

    #[test]
    fn a_secret_for_docker_io_matches_docker_hub() {
        for (server, image, fits) in [
            ("docker.io", "docker.io/team/app", true),
            ("https://docker.io/v1/", "busybox", true),
            ("docker.io/team", "team/app", true),
            ("docker.io/team", "other/app", false),
            ("docker.io", "quay.io/team/app", false),
        ] {
            assert_eq!(matches(&key(server), &qualified_name(image)), fits, "{server} {image}");
        }
    }
}
