//! Tests the translation of Corefile fragments, and what the controller writes.

use coracle_objects::action::Action;

use super::*;

fn translate(files: &[(&str, &str)]) -> (CustomNames, Vec<String>) {
    directives::translate(&files.iter().map(|(key, text)| ((*key).to_owned(), (*text).to_owned())).collect())
}

#[test]
fn translates_rewrites_to_regular_expressions() {
    for (text, pattern, replacement) in [
        ("rewrite name A.test b.test. # comment", r"^a\.test\.$", "b.test"),
        ("rewrite stop name exact a b answer auto", r"^a\.$", "b"),
        ("rewrite name prefix a b", r"^a\.(.*)", "b.${1}"),
        ("rewrite name suffix .a .b", r"^(.*)\.a\.$", "${1}.b"),
        ("rewrite name substring a b", r"^(.*?)a\.(.*)", "${1}b.${2}"),
        ("rewrite stop {\n name regex \"(.*)\\.a\" {1}.b\n answer name x y\n}", r"(.*)\.a", "${1}.b"),
    ] {
        let expected =
            Rewrite { pattern: pattern.into(), replacement: replacement.into(), ..Rewrite::default() };
        let (names, problems) = translate(&[("a.override", text)]);
        assert_eq!((names.rewrites, problems), (vec![expected], Vec::new()), "{text}");
    }
}

#[test]
fn server_blocks_limit_their_directives_to_zones() {
    let server = "a.test:53 {\n errors\n rewrite continue name x y\n hosts /etc/coredns/custom/list {\n \
                  192.0.2.1 a.test X.a.test\n fallthrough\n }\n}";
    let (names, problems) = translate(&[("a.server", server), ("list", "::1 y.a.test\n192.0.2.2 ba.test")]);
    assert!(names.rewrites[0].continues && names.rewrites[0].zones == ["a.test"]);
    let hosts: Vec<_> = names.hosts.iter().map(|(name, address)| format!("{name}={address}")).collect();
    assert_eq!(hosts, ["a.test=192.0.2.1", "x.a.test=192.0.2.1", "y.a.test=::1"]);
    assert_eq!(problems, ["list line 2 (192.0.2.2): the name is outside the zones of its block"]);
}

#[test]
fn reports_what_has_no_effect() {
    let deep = "a { ".repeat(100);
    let many = "rewrite name a b\n".repeat(129);
    for (key, text, problem) in [
        ("a.override", "\nforward . 192.0.2.1", "a.override line 2 (forward): only rewrite and hosts"),
        ("a.override", "rewrite type ANY HINFO", "only name rewrites"),
        ("a.override", "rewrite name a", "expected name"),
        ("a.override", "rewrite name regex ( b", "regular expression"),
        ("a.override", "rewrite name a $1", "invalid target"),
        ("a.override", "hosts {\n a.test 192.0.2.1\n}", "expected an IP address"),
        ("a.override", "hosts /etc/hosts", "expected the path"),
        ("a.override", "hosts {", "unbalanced"),
        ("a.override", deep.as_str(), "unbalanced"),
        ("a.override", many.as_str(), "more than 128"),
        ("a.server", "a.test:5353 {\n errors\n}", "port 53"),
        ("a.server", "rewrite name a b", "server block"),
        ("Corefile", "", "ends in .override"),
    ] {
        let (_, problems) = translate(&[(key, text)]);
        assert!(problems.len() == 1 && problems[0].contains(problem), "{text}: {problems:?}");
    }
}

#[test]
fn oversized_configuration_leaves_the_previous_one_in_effect() {
    let text = format!("hosts {{\n{}}}", "192.0.2.1 a.test\n".repeat(10_000));
    let config_map =
        ConfigMap { data: Some([("a.override".to_owned(), text)].into()), ..ConfigMap::default() };
    let actions = plan(&Snapshot { service: Arc::default(), config_map: Some(Arc::new(config_map)) }).actions;
    assert!(matches!(&actions[..], [Action::Event { message, .. }] if message.contains("128 KiB")));
    assert_eq!(plan(&Snapshot { service: Arc::default(), config_map: None }), Plan::default());
}
