//! Semantic versions, with the errors of the parser that Kubernetes uses.

/// A semantic version without its build metadata. The derived order is its precedence.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Semver {
    pub(super) numbers: [u64; 3],
    is_release: bool,
    prerelease: Vec<Identifier>,
}

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Identifier {
    Number(u64),
    Text(String),
}

/// Removes a leading `v` and leading zeros, and adds missing numbers.
pub(super) fn normalize(text: &str) -> Result<String, String> {
    let trim = |part: &str| match part.trim_start_matches('0') {
        _ if part.len() <= 1 => part.to_owned(),
        rest if rest.starts_with(|letter: char| letter.is_ascii_digit()) => rest.to_owned(),
        rest => format!("0{rest}"),
    };
    let mut parts: Vec<String> = text.strip_prefix('v').unwrap_or(text).splitn(3, '.').map(trim).collect();
    if parts.len() < 3 && parts.last().is_some_and(|last| last.contains(['+', '-'])) {
        return Err("short version cannot contain PreRelease/Build meta data".to_owned());
    }
    parts.resize(3, "0".to_owned());
    Ok(parts.join("."))
}

pub(super) fn parse(text: &str) -> Result<Semver, String> {
    if text.is_empty() {
        return Err("Version string empty".to_owned());
    }
    let parts: Vec<&str> = text.splitn(3, '.').collect();
    let [major, minor, rest] = parts[..] else {
        return Err("No Major.Minor.Patch elements found".to_owned());
    };
    let (rest, build) = split_off(rest, '+');
    let (patch, prerelease) = split_off(rest, '-');
    let numbers = [number(major, "Major")?, number(minor, "Minor")?, number(patch, "Patch")?];

    let is_valid = |part: &&str| {
        !part.is_empty() && part.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-')
    };
    if let Some(part) = prerelease.iter().chain(&build).find(|part| !is_valid(part)) {
        return Err(format!("Invalid character(s) found in prerelease {part:?}"));
    }
    let identifiers = prerelease.iter().map(|part| {
        if part.bytes().all(|byte| byte.is_ascii_digit()) {
            number(part, "Numeric PreRelease").map(Identifier::Number)
        } else {
            Ok(Identifier::Text((*part).to_owned()))
        }
    });
    Ok(Semver {
        numbers,
        is_release: prerelease.is_empty(),
        prerelease: identifiers.collect::<Result<_, _>>()?,
    })
}

/// Returns the text before the first `marker`, and the identifiers after it.
fn split_off(text: &str, marker: char) -> (&str, Vec<&str>) {
    match text.split_once(marker) {
        Some((before, after)) => (before, after.split('.').collect()),
        None => (text, Vec::new()),
    }
}

fn number(text: &str, name: &str) -> Result<u64, String> {
    if !text.bytes().all(|byte| byte.is_ascii_digit()) {
        return Err(format!("Invalid character(s) found in {} number {text:?}", name.to_lowercase()));
    }
    if text.len() > 1 && text.starts_with('0') {
        return Err(format!("{name} number must not contain leading zeroes {text:?}"));
    }
    let cause = if text.is_empty() { "invalid syntax" } else { "value out of range" };
    text.parse().map_err(|_| format!("strconv.ParseUint: parsing {text:?}: {cause}"))
}
