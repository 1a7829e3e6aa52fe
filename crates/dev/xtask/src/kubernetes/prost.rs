//! Reads the source of `k8s-pb`: the output of prost for Kubernetes' `.proto` files, one file per API version.

use std::collections::HashMap;
use std::path::Path;

use anyhow::{Context as _, Result};

use super::{between, read, rust_files, wire_type};

/// The fields of each message. Names are in lowercase, such as `core.v1.pod`, because prost recases acronyms.
pub(super) type Messages = HashMap<String, Vec<Field>>;

#[derive(Debug)]
pub(super) struct Field {
    pub(super) number: u32,
    /// The name in snake case.
    pub(super) identifier: String,
    /// The type, in the notation of [`wire_type`].
    pub(super) ty: String,
}

/// Reads every message.
pub(super) fn messages(source: &Path) -> Result<Messages> {
    let mut messages = Messages::new();
    for file in rust_files(source)? {
        let mut directories = file.iter().rev().skip(1).map(|name| name.to_string_lossy());
        let version = directories.next().unwrap_or_default();
        let group = directories.next().unwrap_or_default();
        let parsed = parse(&read(&file)?, &format!("{group}.{version}"));
        messages.extend(parsed.with_context(|| format!("failed to parse {}", file.display()))?);
    }
    Ok(messages)
}

/// Parses the messages of `package`; `None` if one has an unexpected layout.
pub(super) fn parse(text: &str, package: &str) -> Option<Messages> {
    let code = text.lines().filter(|line| !line.trim_start().starts_with("//"));
    let code: String = code.flat_map(str::split_whitespace).collect();
    let structs = code.split("::prost::Message)]pubstruct").skip(1).map(|rest| {
        let (name, body) = rest.split_once('}')?.0.split_once('{')?;
        let fields = body.split("#[prost(").skip(1).map(|field| {
            let (identifier, ty) = field.split_once("]pub")?.1.split_once(':')?;
            Some(Field {
                number: between(field, "tag=\"", "\"")?.parse().ok()?,
                identifier: identifier.trim_start_matches("r#").to_owned(),
                ty: wire_type::of(ty.split('#').next()?.trim_end_matches(','), package),
            })
        });
        Some((format!("{package}.{name}").to_ascii_lowercase(), fields.collect::<Option<_>>()?))
    });
    structs.collect()
}
