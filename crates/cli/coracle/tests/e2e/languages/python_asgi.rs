//! Checks Uvicorn, a Procfile, TLS and the HTTP clients with the Starlette project in `python_asgi/`. The Python test
//! calls this, so that both share a cluster and a compiled interpreter.

use std::fs;
use std::path::Path;
use std::process::Command;

use super::{Project, curl};
use crate::harness::{Process, expect_exit, stdout};

const FILES: [(&str, &str); 8] = [
    ("Procfile", include_str!("python_asgi/Procfile")),
    ("app.py", include_str!("python_asgi/app.py")),
    ("checks.py", include_str!("python_asgi/checks.py")),
    ("coracle.toml", "name = 'asgi'\nmemory = '128Mi'\nenv.MODE = 'live'\nfiles = ['tls.key']"),
    ("requirements.txt", include_str!("python_asgi/requirements.txt")),
    ("static/a.txt", "asset"),
    ("tls_servers.py", include_str!("python_asgi/tls_servers.py")),
    ("worker.py", include_str!("python_asgi/worker.py")),
];
const CREATE_CERTIFICATE: &str = "req -x509 -newkey rsa:2048 -nodes -keyout tls.key -out tls.crt -subj /CN=test \
    -addext subjectAltName=DNS:tls.test -addext basicConstraints=CA:FALSE";

struct Fixture<'a> {
    project: &'a Project,
    dir: &'a Path,
}

/// Deploys a second application to the project's running cluster.
pub(super) fn check(project: &Project) {
    let dir = project.root.path().join("asgi");
    fs::create_dir_all(dir.join("static")).unwrap();
    for (name, content) in FILES {
        fs::write(dir.join(name), content).unwrap();
    }
    stdout(Command::new("openssl").args(CREATE_CERTIFICATE.split_whitespace()).current_dir(&dir));
    let fixture = Fixture { project, dir: &dir };

    let (printed, notes) = expect_exit(0, &mut fixture.coracle("deploy . --timeout 20m"));
    assert!(notes.contains("worker process, from Procfile: python worker.py"), "{notes}");
    let url = printed.split_whitespace().find(|word| word.starts_with("https://")).unwrap();
    fixture.check_requests(url);
    stdout(&mut fixture.coracle("app exec -- python checks.py"));
    assert_eq!(get(url, "events", &[]), "background detached disconnect");
    assert!(stdout(&mut fixture.coracle("app logs")).contains("released"));

    fixture.check_shutdown(url);
    fixture.check_worker();
    fixture.check_several_workers(url);

    let warning = expect_exit(0, &mut fixture.coracle("app delete")).1;
    assert!(warning.contains("the worker process remains deployed as asgi-worker"), "{warning}");
}

fn get(url: &str, path: &str, flags: &[&str]) -> String {
    curl(&format!("{url}{path}"), &[&["--max-time", "120"], flags].concat())
}

impl Fixture<'_> {
    fn coracle(&self, arguments: &str) -> Command {
        let mut command = self.project.coracle(&arguments.split(' ').collect::<Vec<_>>());
        command.current_dir(self.dir);
        command
    }

    fn wait_for_log(&self, app: &str, text: &str) {
        let logs = Process::spawn(&mut self.coracle(&format!("app logs --follow -a {app}")));
        logs.wait_for_output(text).unwrap();
    }

    fn check_requests(&self, url: &str) {
        let greeting = get(url, "greeting", &["--include"]).to_lowercase();
        assert!(greeting.contains("x-middleware: ran") && greeting.ends_with("live"), "{greeting}");
        assert_eq!(get(url, "static/a.txt", &[]), "asset");
        assert_eq!(get(url, "scheme", &[]), "https");
        for (path, status) in [("fail", "500"), ("background", "200")] {
            assert_eq!(get(url, path, &["-o", "/dev/null", "-w", "%{http_code}"]), status, "{path}");
        }
        let (_, error) = expect_exit(127, &mut self.coracle("app exec -- bash"));
        assert!(error.contains("bash: command not found"), "{error}");
    }

    fn check_shutdown(&self, url: &str) {
        std::thread::scope(|scope| {
            let request = scope.spawn(|| get(url, "slow", &[]));
            self.wait_for_log("asgi", "waiting for the shutdown");
            stdout(&mut self.coracle("app restart"));
            assert_eq!(request.join().unwrap(), "finished");
        });
        self.wait_for_log("asgi", "lifespan ended");
    }

    fn check_worker(&self) {
        self.wait_for_log("asgi-worker", "working with live None");
        stdout(&mut self.coracle("app secret set TOKEN=hidden"));
        stdout(&mut self.coracle("deploy . --env WEB_CONCURRENCY=2 --memory 256Mi --scale-to-zero 1s"));
        self.wait_for_log("asgi-worker", "working with live hidden");
        self.wait_for_log("asgi-worker", "stopped gracefully");
    }

    /// Each handler blocks its interpreter until the other one runs. The first request wakes the application.
    fn check_several_workers(&self, url: &str) {
        stdout(&mut self.coracle("app scale --max-replicas 1"));
        // Earlier releases had only process 1.
        self.wait_for_log("asgi", "Finished server process [2]");
        std::thread::scope(|scope| {
            let first = scope.spawn(|| get(url, "meet?name=a", &[]));
            self.wait_for_log("asgi", "waiting for another request");
            assert_eq!(get(url, "meet?name=b", &[]), "met");
            assert_eq!(first.join().unwrap(), "met");
        });
    }
}
