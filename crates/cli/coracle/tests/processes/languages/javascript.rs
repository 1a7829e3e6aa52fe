//! Tests of `docs/guides/applications/javascript.md`. They share one cluster and one interpreter, which is slow to build.

use std::fs;

use coracle_test_support::{skip, tool};

use super::{Project, check_added_routes, check_template, curl, javascript_apis};
use crate::harness::expect_exit;

#[test]
fn applications_serve_requests() {
    let (Some(jco), Some(_)) = (tool("jco"), tool("curl")) else { return };
    let package = jco.canonicalize().unwrap();
    let Some(modules) = package.ancestors().find(|dir| dir.join("hono").is_dir()) else {
        return skip("jco", "hono is not installed alongside jco");
    };
    let project = Project::new("javascript", jco.parent().unwrap());
    std::os::unix::fs::symlink(modules, project.file("node_modules")).unwrap();
    // A newer manifest would make the build download the dependencies.
    fs::File::open(project.file("package.json")).unwrap().set_modified(std::time::UNIX_EPOCH).unwrap();
    project.append("src/index.js", include_str!("javascript/routes.js"));
    fs::create_dir(project.file("wit")).unwrap();
    for (path, text) in [
        ("src/crypto-checks.js", include_str!("javascript/crypto-checks.js")),
        ("src/crypto-answers.js", include_str!("javascript/crypto-answers.js")),
        ("src/runtime.ts", include_str!("javascript/runtime.ts")),
        ("wit/world.wit", include_str!("javascript/world.wit")),
    ] {
        fs::write(project.file(path), text).unwrap();
    }
    let _cluster = project.up();
    let url = project.run(&[]);
    check_template(&url, "JavaScript");
    check_added_routes(&url);
    assert_eq!(curl(&format!("{url}/runtime/check?origin=http://hello"), &[]), "ok");
    assert_eq!(curl(&format!("{url}/crypto"), &[]), "ok");
    super::load::check(&project, &url);

    fs::write(project.file("src/index.js"), "import 'missing-package';").unwrap();
    let printed = expect_exit(1, &mut project.coracle(&["build"])).1;
    assert!(printed.contains("missing-package"), "{printed}");

    fs::write(project.file("src/index.js"), include_str!("javascript/listener.js")).unwrap();
    assert_eq!(curl(&project.run(&[]), &[]), "ready");

    javascript_apis::check(&project);
}
