//! Translates the directives of CoreDNS's [rewrite](https://coredns.io/plugins/rewrite/) and
//! [hosts](https://coredns.io/plugins/hosts/) plugins. A directive that cannot be translated is reported and does
//! not affect the others.

use std::collections::BTreeMap;
use std::net::IpAddr;

use super::corefile::{self, Directive};
use super::{CustomNames, Rewrite};

/// Maximum number of rewrites, which every lookup tries in turn. Further ones are reported and ignored.
const REWRITES_MAX: usize = 128;
/// Maximum size of a compiled pattern, in bytes. A larger one is reported and ignored.
const PATTERN_BYTES_MAX: usize = 64 << 10;
/// Where k3s mounts the ConfigMap.
const MOUNT_PATH: &str = "/etc/coredns/custom/";
/// Plugins and `hosts` options that do not change which addresses a name has.
const WITHOUT_EFFECT: [&str; 8] =
    ["cache", "errors", "fallthrough", "loadbalance", "loop", "no_reverse", "reload", "ttl"];

/// The ConfigMap's data.
type Files = BTreeMap<String, String>;

/// Translates all keys in name order. Also returns what was ignored, and why.
pub(super) fn translate(files: &Files) -> (CustomNames, Vec<String>) {
    let mut translator = Translator::new(files);
    for (key, text) in files {
        translator.key = key;
        if key.ends_with(".override") {
            translator.parse(text).iter().for_each(|directive| translator.plugin(directive, &[]));
        } else if key.ends_with(".server") {
            translator.parse(text).iter().for_each(|server| translator.server(server));
        }
    }
    let Translator { names, mut problems, hosts_files, .. } = translator;
    let is_used =
        |key: &str| key.ends_with(".override") || key.ends_with(".server") || hosts_files.contains(&key);
    let unused = files.keys().filter(|key| !is_used(key));
    problems.extend(unused.map(|key| format!("{key}: expected a key that ends in .override or .server")));
    (names, problems)
}

struct Translator<'a> {
    files: &'a Files,
    /// The key that is being translated.
    key: &'a str,
    /// The keys that `hosts` directives have loaded.
    hosts_files: Vec<&'a str>,
    names: CustomNames,
    problems: Vec<String>,
}

impl<'a> Translator<'a> {
    fn new(files: &'a Files) -> Self {
        Self { files, key: "", hosts_files: Vec::new(), names: CustomNames::default(), problems: Vec::new() }
    }

    fn parse(&mut self, text: &str) -> Vec<Directive> {
        corefile::parse(text).unwrap_or_else(|error| {
            self.problems.push(format!("{}: {error}", self.key));
            Vec::new()
        })
    }

    /// A server block, such as `example.com:53 { ... }`.
    fn server(&mut self, server: &Directive) {
        if server.block.is_empty() {
            return self.report(server, "expected a server block");
        }
        let addresses = server.words.iter().map(|word| word.trim_end_matches(','));
        let zones: Vec<String> = addresses
            .map(|address| bare(address.trim_start_matches("dns://").trim_end_matches(":53")))
            .collect();
        if zones.iter().any(|zone| zone.contains(':')) {
            return self.report(server, "only DNS on port 53 is supported");
        }
        let zones = if zones.iter().any(String::is_empty) { Vec::new() } else { zones };
        server.block.iter().for_each(|directive| self.plugin(directive, &zones));
    }

    fn plugin(&mut self, directive: &Directive, zones: &[String]) {
        match directive.words.first().map_or("", String::as_str) {
            "rewrite" if self.names.rewrites.len() >= REWRITES_MAX => {
                self.report(directive, &format!("more than {REWRITES_MAX} rewrites"));
            }
            "rewrite" => match rewrite(directive) {
                Ok(rewrite) => self.names.rewrites.push(Rewrite { zones: zones.to_vec(), ..rewrite }),
                Err(problem) => self.report(directive, problem),
            },
            "hosts" => self.hosts(directive, zones),
            name if WITHOUT_EFFECT.contains(&name) => {}
            _ => self.report(directive, "only rewrite and hosts are supported"),
        }
    }

    /// `hosts [FILE [ZONES...]] { ADDRESS NAME... }`.
    fn hosts(&mut self, directive: &Directive, server_zones: &[String]) {
        let own_zones: Vec<String> = directive.words.iter().skip(2).map(|zone| bare(zone)).collect();
        let zones = if own_zones.is_empty() { server_zones } else { &own_zones };
        directive.block.iter().for_each(|entry| self.host_entry(entry, zones));
        let Some(path) = directive.words.get(1) else { return };
        let files = self.files;
        match path.strip_prefix(MOUNT_PATH).and_then(|key| files.get_key_value(key)) {
            Some((key, _)) if self.hosts_files.contains(&key.as_str()) => {
                self.report(directive, "the file is already loaded");
            }
            Some((key, text)) => {
                self.hosts_files.push(key);
                let outer = std::mem::replace(&mut self.key, key);
                self.parse(text).iter().for_each(|entry| self.host_entry(entry, zones));
                self.key = outer;
            }
            // A file name is commonly given only so that zones can follow it.
            None if !directive.block.is_empty() => {}
            None => self.report(directive, &format!("expected the path {MOUNT_PATH}KEY")),
        }
    }

    fn host_entry(&mut self, entry: &Directive, zones: &[String]) {
        let Some((first, names)) = entry.words.split_first() else { return };
        let Ok(address) = first.parse::<IpAddr>() else {
            if !WITHOUT_EFFECT.contains(&first.as_str()) {
                self.report(entry, "expected an IP address");
            }
            return;
        };
        for name in names.iter().map(|name| bare(name)) {
            if name.contains('*') {
                self.report(entry, "hosts has no wildcards, use rewrite");
            } else if zones.is_empty() || zones.iter().any(|zone| is_in_zone(&name, zone)) {
                self.names.hosts.push((name, address));
            } else {
                self.report(entry, "the name is outside the zones of its block");
            }
        }
    }

    fn report(&mut self, directive: &Directive, problem: &str) {
        let word = directive.words.first().map_or("", String::as_str);
        self.problems.push(format!("{} line {} ({word:.32}): {problem}", self.key, directive.line));
    }
}

/// `rewrite [stop|continue] name [TYPE] FROM TO [answer ...]`, on one line or as a block. Responses always carry
/// the name that was queried, so the `answer` options are implied.
fn rewrite(directive: &Directive) -> Result<Rewrite, &'static str> {
    let words = directive.words.iter().skip(1).chain(directive.block.iter().flat_map(|line| &line.words));
    let words: Vec<&str> = words.map(String::as_str).take_while(|word| *word != "answer").collect();
    let (continues, rule) = match words.as_slice() {
        [mode @ ("stop" | "continue"), rule @ ..] => (*mode == "continue", rule),
        rule => (false, rule),
    };
    let literal = |name: &str| regex::escape(&format!("{}.", bare(name)));
    let (pattern, replacement) = match *rule {
        ["name", from, to] | ["name", "exact", from, to] => (format!("^{}$", literal(from)), bare(to)),
        ["name", "prefix", from, to] => (format!("^{}(.*)", literal(from)), format!("{}.{{1}}", bare(to))),
        ["name", "suffix", from, to] => (format!("^(.*){}$", literal(from)), format!("{{1}}{}", bare(to))),
        ["name", "substring", from, to] => {
            (format!("^(.*?){}(.*)", literal(from)), format!("{{1}}{}.{{2}}", bare(to)))
        }
        ["name", "regex", from, to] => (from.to_owned(), bare(to)),
        ["name", ..] => return Err("expected name [exact|prefix|suffix|substring|regex] FROM TO"),
        _ => return Err("only name rewrites are supported"),
    };
    let compiled =
        regex::bytes::RegexBuilder::new(&pattern).unicode(false).size_limit(PATTERN_BYTES_MAX).build();
    compiled.map_err(|_| "invalid or oversized regular expression")?;
    if !replacement.chars().all(|char| char.is_ascii_alphanumeric() || "-_.{}".contains(char)) {
        return Err("invalid target name");
    }
    Ok(Rewrite { pattern, replacement: replacement.replace('{', "${"), zones: Vec::new(), continues })
}

/// A name in lower case and without its trailing dot.
fn bare(name: &str) -> String {
    name.trim_end_matches('.').to_ascii_lowercase()
}

fn is_in_zone(name: &str, zone: &str) -> bool {
    zone.is_empty() || name.strip_suffix(zone).is_some_and(|rest| rest.is_empty() || rest.ends_with('.'))
}
