//! Tests of the JavaScript builds that need no interpreter, and so take only seconds.

use std::process::Command;

use coracle_test_support::tool;

use super::Project;
use super::javascript::write;
use crate::harness::{expect_exit, stdout};

#[test]
fn project_that_builds_a_directory_is_a_static_site() {
    let Some(_) = tool("npm") else { return };
    let project = Project::new("javascript");
    let manifest = r#"{"scripts": {"build": "mkdir -p dist && touch dist/index.html dist/.env dist/$PAGE"}}"#;
    let settings = "name = 'site'\nenv.PAGE = 'about.html'";
    write(
        &project.file(""),
        &[("package.json", manifest), (".gitignore", "dist"), ("coracle.toml", settings)],
    );

    let printed = expect_exit(1, &mut project.coracle(&["build"])).1;
    assert!(printed.contains("hello is a static site"), "{printed}");

    stdout(&mut project.coracle(&["build", "--output", "site.tar"]));
    let names = stdout(Command::new("tar").arg("-tf").arg(project.file("site.tar")));
    assert_eq!(names, ".coracle/keep-hidden\n.coracle/static\nabout.html\nindex.html\n");
}

#[test]
fn all_obstacles_are_in_one_report() {
    let Some(_) = tool("npm") else { return };
    let project = Project::new("javascript");
    let files = [
        ("package.json", r#"{"dependencies": {"bcrypt": "*", "@astrojs/vercel": "*"}}"#),
        ("node_modules/@astrojs/vercel/index.js", ""),
        ("node_modules/bcrypt/index.js", ""),
        ("wrangler.toml", "main = 'src/index.js'\nr2_buckets = [{binding = 'FILES'}]"),
        ("Procfile", "release: node migrate.js && ./seed.sh"),
        ("migrate.js", "require('bcrypt')"),
    ];
    write(&project.file(""), &files);

    let printed = expect_exit(1, &mut project.coracle(&["build"])).1;
    for expected in [
        "r2_buckets in wrangler.toml",
        "./seed.sh needs a shell",
        "bcrypt (used in migrate.js)",
        "install @astrojs/node",
    ] {
        assert!(printed.contains(expected), "{printed}");
    }
}
