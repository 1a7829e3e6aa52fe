//! Image name patterns: `repository[:tag][@digest]`, in which `*` matches any text, including slashes.
//!
//! Patterns and names are completed as container tools complete names, so `nginx` and `docker.io/library/nginx` are
//! the same. A pattern without a tag or digest matches any.

/// The registry of a name without one.
const DEFAULT_REGISTRY: &str = "docker.io";

/// A pattern that is not an image name with wildcards.
#[derive(Debug, thiserror::Error, PartialEq, Eq)]
#[error("invalid image pattern {0:?}: expected an image name, in which * matches any text")]
pub struct InvalidPattern(String);

/// An image name, split into its parts.
#[derive(Debug)]
pub(crate) struct ImageName<'a> {
    /// With its registry.
    repository: String,
    tag: Option<&'a str>,
    digest: Option<&'a str>,
}

impl<'a> ImageName<'a> {
    /// Splits a name without validating it.
    pub(crate) fn parse(text: &'a str) -> Self {
        let (rest, digest) = text.split_once('@').map_or((text, None), |(rest, digest)| (rest, Some(digest)));
        // A colon before the last slash belongs to a port.
        let (name, tag) = match rest.rsplit_once(':') {
            Some((name, tag)) if !tag.contains('/') => (name, Some(tag)),
            _ => (rest, None),
        };
        Self { repository: complete(name), tag, digest }
    }
}

/// Adds the default registry and namespace, unless a leading wildcard stands for them.
fn complete(name: &str) -> String {
    if name.starts_with('*') {
        return name.to_owned();
    }
    let (registry, path) = match name.split_once('/') {
        Some(("index.docker.io" | "registry-1.docker.io", path)) => (DEFAULT_REGISTRY, path),
        Some((first, path)) if first.contains(['.', ':']) || first == "localhost" => (first, path),
        _ => (DEFAULT_REGISTRY, name),
    };
    let is_official = registry == DEFAULT_REGISTRY && !path.contains('/') && !path.starts_with('*');
    format!("{registry}/{}{path}", if is_official { "library/" } else { "" })
}

/// A parsed pattern.
#[derive(Debug)]
pub(crate) struct Pattern {
    repository: glob::Pattern,
    tag: Option<glob::Pattern>,
    digest: Option<glob::Pattern>,
}

impl Pattern {
    pub(crate) fn parse(text: &str) -> Result<Self, InvalidPattern> {
        let invalid = || InvalidPattern(text.to_owned());
        let is_allowed = |c: char| c.is_ascii_alphanumeric() || "*._-/:@".contains(c);
        let has_empty_part = text.split(['/', ':', '@']).any(str::is_empty);
        if !text.chars().all(is_allowed) || has_empty_part || text.contains("**") {
            return Err(invalid());
        }
        let ImageName { repository, tag, digest } = ImageName::parse(text);
        let compile = |part: &str| glob::Pattern::new(part).map_err(|_| invalid());
        Ok(Self {
            repository: compile(&repository)?,
            // `:*` also covers a name that has only a digest.
            tag: tag.filter(|tag| *tag != "*").map(compile).transpose()?,
            digest: digest.map(compile).transpose()?,
        })
    }

    pub(crate) fn matches(&self, name: &ImageName<'_>) -> bool {
        let part_matches = |pattern: &Option<glob::Pattern>, part: Option<&str>| {
            pattern.as_ref().is_none_or(|pattern| part.is_some_and(|part| pattern.matches(part)))
        };
        let tag = name.tag.or(name.digest.is_none().then_some("latest"));
        self.repository.matches(&name.repository)
            && part_matches(&self.tag, tag)
            && part_matches(&self.digest, name.digest)
    }

    /// Whether it matches a single repository.
    pub(crate) fn names_repository(&self) -> bool {
        !self.repository.as_str().contains('*')
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn matches_normalized_names() {
        for (pattern, image, expected) in [
            ("nginx", "nginx", true),
            ("nginx", "docker.io/library/nginx:1.27", true),
            ("nginx", "index.docker.io/nginx@sha256:ab", true),
            ("docker.io/library/nginx", "nginx:1.27@sha256:ab", true),
            ("nginx", "bitnami/nginx", false),
            ("nginx", "quay.io/nginx", false),
            ("nginx", "nginx-exporter", false),
            ("nginx:latest", "nginx", true),
            ("nginx:latest", "nginx@sha256:ab", false),
            ("nginx:*", "nginx@sha256:ab", true),
            ("nginx:1.*", "nginx:1.27@sha256:ab", true),
            ("nginx:1.*", "nginx:2.1", false),
            ("nginx@sha256:ab", "nginx:1.27@sha256:ab", true),
            ("nginx@sha256:ab", "nginx:1.27", false),
            ("*", "localhost:5000/a/b:c", true),
            ("*:dev", "a.io/b:dev", true),
            ("*/pause", "registry.k8s.io/pause:3.10", true),
            ("*/pause", "a.io/unpause", false),
            ("bitnami/*", "docker.io/bitnami/redis:8", true),
            ("bitnami/*", "quay.io/bitnami/redis:8", false),
            ("docker.io/*", "bitnami/redis", true),
            ("quay.io/*", "quay.io/a/b/c", true),
            ("quay.io/*", "quay.io.example.com/a", false),
            ("localhost:5000/a", "localhost:5000/a:1", true),
            ("localhost:5000/a", "localhost:5001/a", false),
        ] {
            let matches = Pattern::parse(pattern).unwrap().matches(&ImageName::parse(image));
            assert_eq!(matches, expected, "{pattern} {image}");
        }
    }

    #[test]
    fn rejects_invalid_patterns() {
        for pattern in ["", "a b", "ngin?", "[a]", "a/**", "nginx:", "quay.io/", "https://quay.io/a"] {
            assert!(Pattern::parse(pattern).is_err(), "{pattern}");
        }
    }
}
