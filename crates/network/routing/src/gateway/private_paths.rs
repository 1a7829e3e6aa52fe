//! Paths that gateways do not forward, such as those that an application's schedules request.
//!
//! Backends differ in how they read a path, so a request is rejected if any common reading leads to a private path.

use super::spellings::{SEPARATORS, before, decode};

/// On an Ingress: its private paths, separated by spaces.
pub const ANNOTATION: &str = "gateway.coracle.dev/private-paths";

/// The form in which paths are compared: decoded, in lower case, and without the query, parameters, and empty or dot
/// segments. It is empty for `/`.
pub fn canonical(path: &str) -> String {
    let path = before(path, &['?', '#']);
    // Some backends remove parameters before they decode a path, and others afterward.
    resolve(&decode(&resolve(path))).to_lowercase()
}

/// Whether a backend may read `path` as one of the `private` paths, which are [`canonical`].
pub fn contains(private: &[String], path: &str) -> bool {
    if private.is_empty() {
        return false;
    }

    let decoded = decode(path);
    [path, decoded.as_str()].into_iter().any(|text| {
        let readings = [text, before(text, &[';', '\0']), without_authority(text)];
        readings.into_iter().any(|reading| private.contains(&canonical(reading)))
    })
}

fn resolve(path: &str) -> String {
    let mut segments = Vec::new();
    for segment in path.split(SEPARATORS) {
        match before(segment, &[';']).trim() {
            "" | "." => {}
            ".." => drop(segments.pop()),
            name => segments.push(name),
        }
    }
    segments.into_iter().flat_map(|name| ["/", name]).collect()
}

/// A URL parser reads `//a/b` as the path `/b` of the host `a`.
fn without_authority(path: &str) -> &str {
    let rest = path.trim_start_matches(SEPARATORS);
    match rest.find(SEPARATORS) {
        Some(start) if path.len() - rest.len() > 1 => &rest[start..],
        _ => path,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn recognizes_every_spelling_and_no_other_path() {
        let private = ["/jobs/Clean/?all=1", "/caf%C3%A9"].map(canonical);
        for path in [
            "/jobs/clean",
            "/JOBS/CLEAN/",
            "//jobs///clean//",
            "/jobs%2Fclean",
            "/%6Aobs/%2563lean",
            "/jobs\\clean",
            "/jobs/./x/../clean",
            "/jobs;a%2Fb/clean;c",
            "/jobs/clean;a/b",
            "/jobs/clean%3Fa",
            "/jobs/clean%00a",
            "/jobs/clean%20",
            "//host/jobs/clean",
            "/CAF%c3%89",
        ] {
            assert!(contains(&private, path), "{path}");
        }
        for path in ["/", "/jobs", "/jobs/cleaner", "/jobs/clean/report", "/a/jobs/clean"] {
            assert!(!contains(&private, path), "{path}");
        }
    }
}
