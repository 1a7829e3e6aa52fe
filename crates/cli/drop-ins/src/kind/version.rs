//! Selects the emulated Kubernetes version by the tags of node images. A test that asks for one version must not pass
//! on another, so only the user can choose a substitute.

use anyhow::{Context as _, Result, ensure};
use coracle_api::Version;
use coracle_hint::{Message, WithHint as _};

use crate::emulated_version::{self, OVERRIDE};

/// The version that overrides the images, if any. `flag` is the value of `--emulated-version`.
pub(super) fn explicit(flag: Version) -> Result<Option<Version>> {
    if flag != Version::default() {
        return Ok(Some(flag));
    }
    emulated_version::from_env()
}

/// The version for nodes with these images, which are empty where the config has none.
pub(super) fn select(
    images: &[&str],
    explicit: Option<Version>,
    warnings: &mut Vec<Message>,
) -> Result<Version> {
    let images: Vec<&str> = images.iter().copied().filter(|image| !image.is_empty()).collect();
    let Some(first) = images.first() else { return Ok(explicit.unwrap_or_default()) };
    if let Some(image) = images.iter().find(|image| !image.contains("kindest/node")) {
        warnings
            .push(Message::new(format!("ignoring the contents of node image {image}: only its tag is used")));
    }
    match (common_version(first, &images), explicit) {
        (Ok(version), _) if explicit.is_none_or(|other| other == version) => Ok(version),
        (_, Some(version)) => {
            warnings.push(Message::new(format!(
                "emulating Kubernetes {version} regardless of node image {first}"
            )));
            Ok(version)
        }
        (outcome, None) => outcome.map_err(|error| {
            error
                .hint(format!("to test another version instead, set {OVERRIDE}, e.g. to {}", Version::OLDEST))
        }),
    }
}

fn common_version(first: &str, images: &[&str]) -> Result<Version> {
    let version = version_of(first)?;
    for image in images {
        ensure!(
            version_of(image)? == version,
            "unsupported node images {first} and {image}: expected one minor version"
        );
    }
    Ok(version)
}

fn version_of(image: &str) -> Result<Version> {
    let name = image.split('@').next().unwrap_or_default();
    let tag = name.rsplit_once(':').unwrap_or_default().1;
    let release = tag.split(['-', '_']).next().unwrap_or_default();
    release.parse::<Version>().with_context(|| format!("unsupported tag of node image {image}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn substitutes_a_version_only_on_request() {
        for (line, minor) in [
            ("", Some(Version::CURRENT.minor())),
            ("kindest/node:v1.34.3@sha256:00 kindest/node:v1.34.0", Some(34)),
            ("localhost:5000/node:v1.35.0-rc.1", Some(35)),
            ("kindest/node:v1.25.0", None),
            ("kindest/node:v1.99.0", None),
            ("kindest/node:latest", None),
            ("kindest/node@sha256:00", None),
            ("kindest/node:v1.34.0 kindest/node:v1.35.0", None),
        ] {
            let images = line.split(' ').collect::<Vec<_>>();
            let mut warnings = Vec::new();
            assert_eq!(select(&images, None, &mut Vec::new()).ok().map(Version::minor), minor, "{line}");
            assert_eq!(select(&images, Some(Version::OLDEST), &mut warnings).unwrap(), Version::OLDEST);
            assert_eq!(warnings.is_empty(), line.is_empty(), "{line}");
        }
    }
}
