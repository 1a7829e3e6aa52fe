//! Finds the static files that a component's `files` and `exclude_files` select, by Spin's rules.

use std::collections::BTreeMap;

use coracle_spin::manifest::{Inputs, Mount};
use globset::{GlobBuilder, GlobSet, GlobSetBuilder};

use super::PackError;
use super::bundle::{ENTRIES_MAX, normalize};

/// Maximum length of a pattern or destination, in bytes. Longer ones are rejected.
const PATTERN_BYTES_MAX: usize = 256;
/// Maximum sum of pattern length times path length, which bounds the time to match an untrusted manifest.
const COST_MAX: usize = 1 << 30;

/// The files below a directory by relative path, or a single file with an empty path. `None` if neither exists.
pub(super) type Listing<T> = Result<Option<BTreeMap<String, T>>, PackError>;

/// Returns the files by their relative paths in the guest. `list` gets a normalized path that is relative to the
/// manifest. `cost` is the work so far for the application.
pub(super) fn find<T>(
    inputs: &Inputs,
    cost: &mut usize,
    list: impl Fn(&str) -> Listing<T>,
) -> Result<BTreeMap<String, T>, PackError> {
    let excluded = compile(&inputs.exclude_files, false)?;
    let weight = PATTERN_BYTES_MAX + inputs.exclude_files.iter().map(String::len).sum::<usize>();
    let mut found = BTreeMap::new();
    for mount in &inputs.files {
        let (Mount::Pattern(source) | Mount::Placement { source, .. }) = mount;
        if source.starts_with('/') {
            return Err(PackError::pattern(source, "expected a path relative to the manifest"));
        }
        let path = normalize(bounded(source)?);
        let (start, files, glob) = match (list(&path)?, path.find(['*', '?', '[']), mount) {
            (Some(files), ..) => (path.as_str(), files, None),
            (None, Some(wildcard), Mount::Pattern(_)) => {
                let start = path[..wildcard].rsplit_once('/').map_or("", |(dir, _)| dir);
                (start, list(start)?.unwrap_or_default(), Some(compile(std::slice::from_ref(&path), true)?))
            }
            _ => return Err(PackError::pattern(source, "no such file or directory")),
        };
        for (name, file) in files {
            let in_app = normalize(&format!("{start}/{name}"));
            *cost = cost.saturating_add(weight.saturating_mul(in_app.len()));
            if *cost > COST_MAX || found.len() > ENTRIES_MAX {
                return Err(PackError::pattern(source, "too many patterns or files"));
            }
            let is_named = name.is_empty();
            if glob.as_ref().is_some_and(|glob| !glob.is_match(&in_app))
                || (!is_named && excluded.is_match(&in_app))
            {
                continue;
            }
            let guest = match mount {
                Mount::Placement { destination, .. } if is_named && destination.ends_with('/') => {
                    return Err(PackError::pattern(
                        destination,
                        "expected a file name, because the source is a file",
                    ));
                }
                Mount::Placement { destination, .. } => format!("{}/{name}", bounded(destination)?),
                Mount::Pattern(_) if is_named || glob.is_some() => in_app,
                // Spin repeats the directory's name: `assets/a` becomes `/assets/assets/a`.
                Mount::Pattern(_) => format!("{start}/{in_app}"),
            };
            found.insert(normalize(&guest), file);
        }
    }
    Ok(found)
}

fn compile(patterns: &[String], is_separator_literal: bool) -> Result<GlobSet, PackError> {
    let mut set = GlobSetBuilder::new();
    for pattern in patterns {
        let glob = GlobBuilder::new(bounded(pattern)?).literal_separator(is_separator_literal).build();
        set.add(glob.map_err(|error| PackError::pattern(pattern, error.kind()))?);
    }
    set.build().map_err(|error| PackError::pattern(&patterns.join(", "), error.kind()))
}

fn bounded(pattern: &str) -> Result<&str, PackError> {
    if pattern.len() > PATTERN_BYTES_MAX {
        return Err(PackError::pattern(pattern, format!("expected at most {PATTERN_BYTES_MAX} bytes")));
    }
    Ok(pattern)
}
