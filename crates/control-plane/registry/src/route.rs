//! Parses request paths under `/v2/`. Pure.

use coracle_images::{Digest, Reference};
use http::Method;

use crate::response::RegistryError;

/// A repository name, validated against the image reference grammar.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Repository(String);

impl Repository {
    pub(crate) fn parse(name: &str) -> Result<Self, RegistryError> {
        // The registry host is a placeholder; only the path matters.
        let parsed: Result<Reference, _> = format!("coracle.local/{name}").parse();
        match parsed {
            Ok(reference) if reference.path() == name => Ok(Self(name.to_owned())),
            _ => Err(RegistryError::bad_request("NAME_INVALID", format!("invalid repository name {name:?}"))),
        }
    }

    pub(crate) fn as_str(&self) -> &str {
        &self.0
    }

    /// The namespace and name used for RBAC.
    pub(crate) fn namespace_and_name(&self) -> (Option<&str>, &str) {
        match self.0.split_once('/') {
            Some((namespace, name)) => (Some(namespace), name),
            None => (None, &self.0),
        }
    }
}

/// A manifest's tag or digest.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum ManifestReference {
    Tag(String),
    Digest(Digest),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Route {
    /// The API version check, which also probes authentication.
    Version,
    Catalog,
    Tags(Repository),
    Manifest(Repository, ManifestReference),
    Blob(Repository, Digest),
    /// Starts an upload.
    Uploads(Repository),
    Upload(Repository, String),
}

impl Route {
    /// `path` is what follows `/v2`.
    pub(crate) fn parse(path: &str) -> Result<Self, RegistryError> {
        let path = path.trim_start_matches('/');
        match path {
            "" => return Ok(Self::Version),
            "_catalog" => return Ok(Self::Catalog),
            _ => {}
        }
        let not_found = || RegistryError::not_found("UNSUPPORTED", format_args!("/v2/{path}"));
        let parts: Vec<&str> = path.split('/').collect();
        // Match from the end: a repository name may contain any of these words.
        let (name, rest) = match parts.as_slice() {
            [name @ .., "tags", "list"] => (name, Rest::Tags),
            [name @ .., "blobs", "uploads"] | [name @ .., "blobs", "uploads", ""] => (name, Rest::Uploads),
            [name @ .., "blobs", "uploads", id] => (name, Rest::Upload(id)),
            [name @ .., "blobs", digest] => (name, Rest::Blob(digest)),
            [name @ .., "manifests", reference] => (name, Rest::Manifest(reference)),
            _ => return Err(not_found()),
        };
        let repository = Repository::parse(&name.join("/"))?;
        let digest = |text: &str| {
            text.parse::<Digest>()
                .map_err(|error| RegistryError::bad_request("DIGEST_INVALID", error.to_string()))
        };
        Ok(match rest {
            Rest::Tags => Self::Tags(repository),
            Rest::Uploads => Self::Uploads(repository),
            Rest::Upload(id) if id.len() == 32 && id.bytes().all(|b| b.is_ascii_hexdigit()) => {
                Self::Upload(repository, id.to_owned())
            }
            Rest::Upload(_) => return Err(RegistryError::not_found("BLOB_UPLOAD_UNKNOWN", "upload")),
            Rest::Blob(text) => Self::Blob(repository, digest(text)?),
            Rest::Manifest(text) if text.contains(':') => {
                Self::Manifest(repository, ManifestReference::Digest(digest(text)?))
            }
            Rest::Manifest(tag) => {
                if format!("x:{tag}").parse::<Reference>().is_err() {
                    return Err(RegistryError::bad_request("TAG_INVALID", format!("invalid tag {tag:?}")));
                }
                Self::Manifest(repository, ManifestReference::Tag(tag.to_owned()))
            }
        })
    }

    /// The RBAC verb and repository to authorize; `None` for the version check.
    pub(crate) fn required_access(&self, method: &Method) -> Option<(&'static str, Option<&Repository>)> {
        let verb = match *method {
            Method::GET | Method::HEAD => "get",
            Method::DELETE => "delete",
            _ => "update",
        };
        match self {
            Self::Version => None,
            Self::Catalog => Some(("list", None)),
            Self::Tags(repository) | Self::Manifest(repository, _) | Self::Blob(repository, _) => {
                Some((verb, Some(repository)))
            }
            // Canceling an upload and querying its status are both part of pushing.
            Self::Uploads(repository) | Self::Upload(repository, _) => Some(("update", Some(repository))),
        }
    }
}

enum Rest<'a> {
    Tags,
    Uploads,
    Upload(&'a str),
    Blob(&'a str),
    Manifest(&'a str),
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_request_paths() {
        let digest = Digest::of(b"");
        let name = |name: &str| Repository::parse(name).unwrap();
        let tag = |tag: &str| ManifestReference::Tag(tag.to_owned());
        for (path, route) in [
            ("", Route::Version),
            ("/", Route::Version),
            ("/_catalog", Route::Catalog),
            ("/a/tags/list", Route::Tags(name("a"))),
            ("/team/app/manifests/v1", Route::Manifest(name("team/app"), tag("v1"))),
            ("/a/manifests/manifests/x", Route::Manifest(name("a/manifests"), tag("x"))),
            (
                &format!("/a/manifests/{digest}"),
                Route::Manifest(name("a"), ManifestReference::Digest(digest)),
            ),
            (&format!("/a/blobs/{digest}"), Route::Blob(name("a"), digest)),
            ("/a/blobs/uploads/", Route::Uploads(name("a"))),
            (&format!("/a/blobs/uploads/{}", "0".repeat(32)), Route::Upload(name("a"), "0".repeat(32))),
        ] {
            assert_eq!(Route::parse(path).unwrap(), route, "{path}");
        }
        for bad in [
            "/x",
            "/A/tags/list",
            "/../a/tags/list",
            "/a/blobs/sha256:00",
            "/a/blobs/uploads/../x",
            "//tags/list",
            "/a/manifests/-x",
        ] {
            assert!(Route::parse(bad).is_err(), "{bad}");
        }
        assert_eq!(name("team/sub/app").namespace_and_name(), (Some("team"), "sub/app"));
        assert_eq!(name("app").namespace_and_name(), (None, "app"));
    }
}
