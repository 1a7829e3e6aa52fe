//! Tests `docs/reference/python-packages.md` with the published wheels of `pydantic-core` and NumPy. All checks share
//! one cluster and one linked interpreter.

use std::fs;
use std::process::Command;

use coracle_test_support::tool;

use super::{Project, curl};
use crate::harness::{expect_exit, stdout};

const FILES: [(&str, &str); 3] = [
    ("app.py", include_str!("python_extensions/app.py")),
    ("checks.py", include_str!("python_extensions/checks.py")),
    ("requirements.txt", include_str!("python_extensions/requirements.txt")),
];
const TRAPPED: i32 = 139;

#[test]
fn fastapi_and_numpy_use_their_native_extensions() {
    let (Some(mut project), Some(_)) = (Project::python(), tool("curl")) else { return };
    for (name, content) in FILES {
        fs::write(project.file(name), content).unwrap();
    }
    project.up(&[]);
    let url = project.run();

    let post = |body: &str| curl(&format!("{url}/twice"), &["--json", body]);
    assert_eq!(post(r#"{"name": "Zoë", "count": "21"}"#), r#"{"name":"Zoë","count":42}"#);
    let invalid = post(r#"{"name": "a", "count": 0}"#);
    assert!(invalid.contains("Input should be greater than 0"), "{invalid}");

    assert_eq!(stdout(&mut python(&project, &["-m", "checks"])), "ok\n");
    check_random_seeds_differ(&project);
    check_panic_stops_the_instance(&project);

    // The linked interpreter does not depend on the application.
    project.append("app.py", "# An edit.\n");
    let printed = expect_exit(0, &mut project.coracle(&["build"])).1;
    assert!(!printed.contains("Linking native extensions"), "{printed}");
}

fn check_random_seeds_differ(project: &Project) {
    let code = "import numpy; print(numpy.random.random())";
    let first = stdout(&mut python(project, &["-c", code]));
    let second = stdout(&mut python(project, &["-c", code]));
    assert_ne!(first, second);
}

fn check_panic_stops_the_instance(project: &Project) {
    // pydantic-core considers this version unreachable.
    let code = "import pydantic_core; \
        pydantic_core.SchemaValidator({'type': 'uuid', 'version': 2})";
    let printed = expect_exit(TRAPPED, &mut python(project, &["-c", code])).1;
    for expected in ["entered unreachable code", "a native extension panicked or threw an exception"] {
        assert!(printed.contains(expected), "{printed}");
    }
}

fn python(project: &Project, arguments: &[&str]) -> Command {
    project.coracle(&[&["app", "exec", "--", "python"], arguments].concat())
}
