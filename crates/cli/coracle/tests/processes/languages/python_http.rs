//! Checks ASGI, asyncio and the HTTP clients with the Starlette application in `python_http/`. The Python test calls
//! this, so that both share a cluster and a compiled interpreter.

use std::fs;

use super::{Project, curl};
use crate::harness::stdout;

const FILES: [(&str, &str); 4] = [
    ("app.py", include_str!("python_http/app.py")),
    ("checks.py", include_str!("python_http/checks.py")),
    ("requirements.txt", include_str!("python_http/requirements.txt")),
    ("static/a.txt", "asset"),
];

/// Deploys a second application to the project's running cluster. `env` is the environment of the build.
pub(super) fn check(project: &Project, env: &[(&str, &str)]) {
    let dir = project.root.path().join("asgi");
    fs::create_dir_all(dir.join("static")).unwrap();
    for (name, content) in FILES {
        fs::write(dir.join(name), content).unwrap();
    }
    // The application calls itself, which needs memory for several instances.
    let mut run = project.coracle(&["deploy", ".", "--name", "asgi", "--memory", "1Gi", "--timeout", "20m"]);
    let printed = stdout(run.current_dir(dir).envs(env.iter().copied()));
    let url = printed.split_whitespace().last().unwrap().trim_end_matches('/');
    let get = |path: &str, flags: &[&str]| {
        curl(&format!("{url}/{path}"), &[&["--max-time", "120"], flags].concat())
    };

    let greeting = get("greeting", &["--include"]).to_lowercase();
    assert!(greeting.contains("x-middleware: ran") && greeting.ends_with("started"), "{greeting}");
    assert_eq!(get("static/a.txt", &[]), "asset");
    for (path, status) in [("fail", "500"), ("deadlock", "500"), ("background", "200")] {
        assert_eq!(get(path, &["-o", "/dev/null", "-w", "%{http_code}"]), status, "{path}");
    }
    let report = get("checks?own=http://asgi&https=https://kubernetes.default.svc/livez", &[]);
    assert!(report == "ok", "{report}");
    assert_eq!(get("events", &[]), "background detached disconnect");
}
