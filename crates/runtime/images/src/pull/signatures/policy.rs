//! The parsed policy file. No I/O, except for reading key files.

use std::collections::BTreeMap;
use std::path::Path;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde::Deserialize;

use super::PublicKey;
use crate::Reference;

/// The transport name for registries.
const DOCKER_TRANSPORT: &str = "docker";

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Policy {
    default: Vec<Requirement>,
    #[serde(default)]
    transports: BTreeMap<String, BTreeMap<String, Vec<Requirement>>>,
}

/// A requirement that an image must satisfy.
#[derive(Debug, Deserialize)]
#[serde(tag = "type", rename_all = "camelCase")]
pub(super) enum Requirement {
    InsecureAcceptAnything,
    Reject,
    SigstoreSigned(SigstoreSigned),
}

/// A signature by one of these keys.
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub(super) struct SigstoreSigned {
    key_path: Option<String>,
    #[serde(default)]
    key_paths: Vec<String>,
    key_data: Option<String>,
    #[serde(default)]
    key_datas: Vec<String>,
    pub(super) signed_identity: Option<Identity>,
}

/// Which name a signature must be for.
#[derive(Debug, Deserialize)]
#[serde(tag = "type", rename_all = "camelCase", rename_all_fields = "camelCase", deny_unknown_fields)]
pub(super) enum Identity {
    /// The exact reference, or only the repository when pulling by digest. The default.
    MatchRepoDigestOrExact,
    MatchExact,
    /// Any tag of the repository. This is what cosign signs by default.
    MatchRepository,
    ExactReference {
        docker_reference: String,
    },
    ExactRepository {
        docker_repository: String,
    },
    /// Like the default, after replacing `prefix` with `signed_prefix`.
    #[serde(rename = "remapIdentity")]
    Remap {
        prefix: String,
        signed_prefix: String,
    },
}

impl Policy {
    pub(super) fn parse(text: &[u8]) -> Result<Self, String> {
        let policy: Self = serde_json::from_slice(text).map_err(|error| error.to_string())?;
        let of_transports = policy.transports.values().flat_map(BTreeMap::values);
        if policy.default.is_empty() || of_transports.into_iter().any(Vec::is_empty) {
            return Err("every scope must have at least one requirement".to_owned());
        }
        Ok(policy)
    }

    /// Returns the requirements of the most specific matching scope, and of the most specific short scope.
    ///
    /// A short scope never replaces the other: `docker.io/x` is also the namespace of the user `x`, and
    /// trusting that user must not admit `docker.io/library/x`.
    pub(super) fn requirements(&self, name: &Reference) -> Vec<&Requirement> {
        let full = self.first_match(&scopes_of(name)).unwrap_or(self.default.as_slice());
        let short = self.first_match(&short_scopes_of(name)).unwrap_or_default();
        full.iter().chain(short).collect()
    }

    fn first_match(&self, scopes: &[String]) -> Option<&[Requirement]> {
        let configured = self.transports.get(DOCKER_TRANSPORT)?;
        scopes.iter().find_map(|scope| configured.get(scope)).map(Vec::as_slice)
    }
}

/// For `docker.io/library/x:tag`, the scopes `docker.io/x:tag` and `docker.io/x`. Other images have none.
fn short_scopes_of(name: &Reference) -> Vec<String> {
    scopes_of(name)
        .iter()
        .map_while(|scope| scope.strip_prefix("docker.io/library/").filter(|rest| !rest.contains('/')))
        .map(|rest| format!("docker.io/{rest}"))
        .collect()
}

/// Every scope that an image is in, the most precise first.
fn scopes_of(name: &Reference) -> Vec<String> {
    let repository = name.repository();
    let mut scopes = vec![match name.digest() {
        Some(digest) => format!("{repository}@{digest}"),
        None => format!("{repository}:{}", name.tag().unwrap_or_default()),
    }];
    let mut rest = repository.as_str();
    scopes.push(rest.to_owned());
    while let Some((before, _)) = rest.rsplit_once('/') {
        scopes.push(before.to_owned());
        rest = before;
    }
    let mut host = name.domain().rsplit_once(':').map_or(name.domain(), |(host, _)| host);
    while let Some((_, parent)) = host.split_once('.') {
        scopes.push(format!("*.{parent}"));
        host = parent;
    }
    scopes.push(String::new());
    scopes
}

impl SigstoreSigned {
    /// Loads the keys. Paths are relative to `dir`, the policy's directory.
    pub(super) fn keys(&self, dir: &Path) -> Result<Vec<PublicKey>, String> {
        let mut keys = Vec::new();
        for path in self.key_path.iter().chain(&self.key_paths) {
            let path = dir.join(path);
            let pem =
                coracle_util::text::read(&path).map_err(|error| format!("{}: {error}", path.display()))?;
            keys.extend(
                PublicKey::from_pem(pem.as_bytes())
                    .map_err(|error| format!("{}: {error}", path.display()))?,
            );
        }
        for data in self.key_data.iter().chain(&self.key_datas) {
            let pem = STANDARD.decode(data).map_err(|error| format!("keyData: {error}"))?;
            keys.extend(PublicKey::from_pem(&pem).map_err(|error| format!("keyData: {error}"))?);
        }
        if keys.is_empty() { Err("sigstoreSigned requires at least one key".to_owned()) } else { Ok(keys) }
    }
}

impl Identity {
    /// Whether a signature for `signed` is one for `name`.
    pub(super) fn accepts(&self, name: &Reference, signed: &str) -> bool {
        let Ok(reference) = signed.parse::<Reference>() else { return false };
        let same_repository = |repository: &str| reference.repository() == repository;
        // Parsing defaults a missing tag, which must not count as signed.
        let has_tag = signed.rsplit_once(':').is_some_and(|(_, tag)| !tag.contains('/'));
        let exact = |expected: &Reference| has_tag && reference == *expected;
        let default = |name: &Reference| match name.digest() {
            Some(_) => same_repository(&name.repository()),
            None => exact(name),
        };
        match self {
            Self::MatchRepoDigestOrExact => default(name),
            Self::MatchExact => exact(name),
            Self::MatchRepository => same_repository(&name.repository()),
            Self::ExactReference { docker_reference } => {
                docker_reference.parse().is_ok_and(|expected| exact(&expected))
            }
            Self::ExactRepository { docker_repository } => {
                docker_repository.parse::<Reference>().is_ok_and(|r| same_repository(&r.repository()))
            }
            Self::Remap { prefix, signed_prefix } => {
                let text = name.to_string();
                let rest = text.strip_prefix(prefix.as_str());
                let rest = rest.filter(|rest| rest.is_empty() || rest.starts_with(['/', ':', '@']));
                match rest {
                    Some(rest) => format!("{signed_prefix}{rest}").parse().is_ok_and(|name| default(&name)),
                    None => default(name),
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn most_specific_scope_wins() {
        let text = br#"{"default":[{"type":"reject"}],"transports":{"docker":{
            "a.io/team/app:v1":[{"type":"insecureAcceptAnything"}],
            "a.io/team":[{"type":"sigstoreSigned","keyPath":"k"}],
            "*.b.io":[{"type":"insecureAcceptAnything"}]}}}"#;
        let policy = Policy::parse(text).unwrap();
        let first = |name: &str| match &policy.requirements(&name.parse().unwrap())[0] {
            Requirement::InsecureAcceptAnything => "accept",
            Requirement::Reject => "reject",
            Requirement::SigstoreSigned(_) => "signed",
        };
        for (name, expected) in [
            ("a.io/team/app:v1", "accept"),
            ("a.io/team/app:v2", "signed"),
            ("a.io/team/other", "signed"),
            ("a.io/teams/app", "reject"),
            ("x.y.b.io:5000/app", "accept"),
            ("b.io/app", "reject"),
            ("busybox", "reject"),
        ] {
            assert_eq!(first(name), expected, "{name}");
        }
    }

    #[test]
    fn rejects_unsupported_policies() {
        for text in [
            r#"{"default":[{"type":"signedBy","keyType":"GPGKeys"}]}"#,
            r#"{"default":[{"type":"sigstoreSigned","keyPath":"k","rekorPublicKeyPath":"r"}]}"#,
            r#"{"default":[]}"#,
            r#"{}"#,
        ] {
            assert!(Policy::parse(text.as_bytes()).is_err(), "{text}");
        }
    }

    #[test]
    fn matches_signed_identities() {
        let name = |text: &str| text.parse::<Reference>().unwrap();
        let by_digest = format!("a.io/x@{}", crate::Digest::of(b""));
        let remap = Identity::Remap { prefix: "mirror.io".into(), signed_prefix: "a.io".into() };
        for (identity, image, signed, accepted) in [
            (&Identity::MatchRepoDigestOrExact, "a.io/x:1", "a.io/x:1", true),
            (&Identity::MatchRepoDigestOrExact, "a.io/x:latest", "a.io/x", false),
            (&Identity::MatchRepoDigestOrExact, &by_digest, "a.io/x", true),
            (&Identity::MatchRepository, "a.io/x:1", "a.io/x", true),
            (&Identity::MatchRepository, "a.io/x:1", "a.io/y", false),
            (&remap, "mirror.io/x:1", "a.io/x:1", true),
            (&remap, "mirror.io.evil/x:1", "a.io.evil/x:1", false),
        ] {
            assert_eq!(identity.accepts(&name(image), signed), accepted, "{identity:?} {image} {signed}");
        }
    }

    #[test]
    fn a_short_docker_hub_scope_only_adds_requirements() {
        let text = br#"{"default":[{"type":"reject"}],"transports":{"docker":{
            "docker.io/library":[{"type":"insecureAcceptAnything"}],
            "docker.io/a":[{"type":"reject"}],
            "docker.io/a:v1":[{"type":"insecureAcceptAnything"}],
            "docker.io/b:v1":[{"type":"insecureAcceptAnything"}],
            "docker.io/library/b":[{"type":"reject"}]}}}"#;
        let policy = Policy::parse(text).unwrap();
        for (name, is_rejected) in [
            ("docker.io/a", true),
            ("docker.io/a:v1", false),
            ("docker.io/library/a/other", false),
            ("b:v1", true),
            ("c", false),
        ] {
            let requirements = policy.requirements(&name.parse().unwrap());
            assert_eq!(
                requirements.iter().any(|requirement| matches!(requirement, Requirement::Reject)),
                is_rejected,
                "{name}"
            );
        }
    }
}
