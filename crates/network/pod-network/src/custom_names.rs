//! The names and rewrites that administrators add to cluster DNS, indexed for lookups.

use std::collections::HashMap;
use std::net::IpAddr;

use coracle_cri::network::v1 as wire;
use regex::bytes::{Regex, RegexBuilder};

/// Maximum size of a compiled pattern and of its search cache, in bytes. A larger pattern is skipped.
const PATTERN_BYTES_MAX: usize = 64 << 10;
/// Maximum number of rewrites, which every lookup tries in turn. Further ones are skipped.
const REWRITES_MAX: usize = 128;
/// Maximum length of a DNS name, in bytes. A rewrite with a longer result does not apply.
const NAME_BYTES_MAX: usize = 253;

/// Custom names. Compiling patterns is slow, so syncs share this while its source is unchanged.
#[derive(Debug, Default)]
pub(crate) struct CustomNames {
    pub(crate) source: Option<wire::CustomNames>,
    rewrites: Vec<(Regex, wire::NameRewrite)>,
    hosts: HashMap<String, Vec<IpAddr>>,
}

impl CustomNames {
    /// Skips invalid entries, which must not block the routing of Services. The controller has reported them.
    pub(crate) fn new(source: Option<&wire::CustomNames>) -> Self {
        let Some(source) = source else { return Self::default() };
        let compile = |rule: &wire::NameRewrite| {
            let mut builder = RegexBuilder::new(&rule.pattern);
            builder.unicode(false).size_limit(PATTERN_BYTES_MAX).dfa_size_limit(PATTERN_BYTES_MAX);
            Some((builder.build().ok()?, rule.clone()))
        };
        let rewrites = source.rewrites.iter().take(REWRITES_MAX).filter_map(compile).collect();
        let mut hosts: HashMap<String, Vec<IpAddr>> = HashMap::new();
        for host in &source.hosts {
            hosts.entry(host.name.clone()).or_default().extend(host.address.parse::<IpAddr>().ok());
        }
        Self { source: Some(source.clone()), rewrites, hosts }
    }

    /// The name to resolve in place of `name`, if a rule matches. Both are without a trailing dot.
    pub(crate) fn rewrite(&self, name: &str) -> Option<String> {
        let mut rewritten: Option<String> = None;
        for (pattern, rule) in self.rewrites.iter().filter(|(_, rule)| is_in_zones(name, &rule.zones)) {
            let qualified = format!("{}.", rewritten.as_deref().unwrap_or(name));
            let Some(groups) = pattern.captures(qualified.as_bytes()) else { continue };
            let mut target = Vec::new();
            groups.expand(rule.replacement.as_bytes(), &mut target);
            let target = String::from_utf8_lossy(&target).trim_end_matches('.').to_owned();
            if target.len() > NAME_BYTES_MAX {
                continue;
            }
            rewritten = Some(target);
            if !rule.continues {
                break;
            }
        }
        rewritten.filter(|target| target != name)
    }

    /// The addresses of a custom name.
    pub(crate) fn addresses(&self, name: &str) -> Option<&[IpAddr]> {
        self.hosts.get(name).map(Vec::as_slice)
    }
}

fn is_in_zones(name: &str, zones: &[String]) -> bool {
    let is_within = |zone: &String| {
        name.strip_suffix(zone.as_str()).is_some_and(|rest| rest.is_empty() || rest.ends_with('.'))
    };
    zones.is_empty() || zones.iter().any(is_within)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn first_matching_rewrite_wins_unless_it_continues() {
        let rule = |pattern: &str, replacement: &str| wire::NameRewrite {
            pattern: pattern.into(),
            replacement: replacement.into(),
            ..wire::NameRewrite::default()
        };
        let rewrites = vec![
            rule("(", "invalid"),
            wire::NameRewrite { continues: true, ..rule(r"^old\.(.*)", "new.${1}") },
            wire::NameRewrite { zones: vec!["a.test".into()], ..rule("", "zone") },
            rule(r"^(.*)\.test\.$", "${1}.svc"),
            rule(r"\.svc\.$", "last"),
        ];
        let names = CustomNames::new(Some(&wire::CustomNames { rewrites, hosts: Vec::new() }));
        for (name, expected) in [
            ("old.test", Some("new.svc")),
            ("old.example", Some("new.example")),
            ("x.a.test", Some("zone")),
            ("ba.test", Some("ba.svc")),
            ("other", None),
        ] {
            assert_eq!(names.rewrite(name).as_deref(), expected, "{name}");
        }
    }
}
