//! Deploys the sandbox templates, and runs scripts with the run role.
//!
//! The tests in `templates.rs` call these checks, because their clusters have already compiled the interpreters.

use std::fs::{self, File};
use std::path::PathBuf;
use std::time::UNIX_EPOCH;

use serde_json::{Value, json};

use super::Project;
use crate::harness::stdout;

const RUNS: &str = "apps/scripts/runs";

/// The same programs in each language.
struct Scripts {
    /// The names of the input files: `main`, `library`, and the template's list of dependencies.
    names: [&'static str; 3],
    /// Prints 2.
    one_line: &'static str,
    /// Waits in the event loop, prints `a` without a newline, and exits with code 42.
    exit: &'static str,
    /// Prints `True` or `true` if it can import the dependency.
    dependency: &'static str,
    /// Writes its arguments, its standard input, the library's value and the third input file to `/output/a/b.txt`.
    /// It also leaves files behind.
    main: &'static str,
    /// Has the value `library`.
    library: &'static str,
    /// Prints the number of files that the previous run or the cluster has provided.
    leftovers: &'static str,
    /// Prints random words.
    random: &'static str,
    /// Runs until it is stopped.
    endless: &'static str,
    /// Scripts that exit with code 1, each with a part of its standard error. The last one requests `hello`.
    failures: [(&'static str, &'static str); 3],
}

const PYTHON: Scripts = Scripts {
    names: ["main.py", "app.py", "requirements.txt"],
    one_line: "print(1 + 1)",
    exit: "\u{feff}import asyncio, sys\r\nasyncio.run(asyncio.sleep(0.001))\r\nprint('a', end='')\r\nsys.exit(42)\r\n",
    dependency: "import blinker; print(callable(blinker.signal))",
    main: "import app, os, sys
assert __name__ == '__main__' and os.getcwd() == '/app'
open('/tmp/left', 'w')
os.mkdir('/output/a')
result = open('/output/a/b.txt', 'w')
result.write(' '.join([*sys.argv[1:], sys.stdin.read(), app.value, open('requirements.txt').read()]))",
    library: "value = 'library'",
    leftovers: "import os; print(sum(map(os.path.exists, ['main.py', '/tmp/left', '/output/a', '/var/run/secrets'])))",
    random: "import os, random, sqlite3, tempfile, time, uuid
assert time.process_time() >= 0
number, = sqlite3.connect(':memory:').execute('select random()').fetchone()
print(random.random(), os.urandom(8).hex(), uuid.uuid4(), tempfile.mktemp(), number)",
    endless: "import time; time.sleep(600)",
    failures: [
        ("\n1 / 0", "last):\n  File \"<stdin>\", line 2, in <module>\nZeroDivisionError"),
        ("print(", "SyntaxError"),
        ("from urllib.request import urlopen; urlopen('http://hello/')", "URLError"),
    ],
};

const JAVASCRIPT: Scripts = Scripts {
    names: ["index.js", "app.js", "package.json"],
    one_line: "console.log(1 + 1)",
    exit: "\u{feff}await new Promise((done) => setTimeout(done, 1));\r\n\
        process.stdout.write('a');\r\nprocess.exitCode = 42;\r\n",
    dependency: "import { Hono } from 'hono'; console.log(typeof Hono === 'function');",
    main: "const fs = require('node:fs');
        fs.writeFileSync('/tmp/left', '');
        fs.mkdirSync('/output/a');
        const inputs = [fs.readFileSync(0), require('./app.js').value, fs.readFileSync('package.json')];
        fs.writeFileSync('/output/a/b.txt', [...process.argv.slice(2), ...inputs].join(' '));",
    library: "export const value = 'library';",
    leftovers: "const paths = ['index.js', '/tmp/left', '/output/a', '/var/run/secrets'];
        console.log(paths.filter(require('node:fs').existsSync).length);",
    random: "console.log(Math.random(), crypto.randomUUID());",
    endless: "setTimeout(() => {}, 600_000);",
    failures: [
        ("\nthrow new RangeError('a');", "RangeError: a\n    at <eval> ([stdin]:2:"),
        ("console.log(", "SyntaxError"),
        ("await fetch('http://hello/');", "fetch failed"),
    ],
};

/// `service` has been deployed. One of its dependencies becomes the sandbox's.
pub(super) fn check_python(service: &Project) {
    let dir = create(service, "python-sandbox");
    let requirements = dir.join("requirements.txt");
    fs::write(&requirements, fs::read_to_string(&requirements).unwrap() + "blinker\n").unwrap();

    stdout(service.coracle(&["deploy", "."]).current_dir(dir));
    check_runs(service, &PYTHON);
}

/// As [`check_python`].
pub(super) fn check_javascript(service: &Project) {
    let dir = create(service, "javascript-sandbox");
    let manifest = dir.join("package.json");
    fs::write(&manifest, fs::read_to_string(&manifest).unwrap().replace("{}", r#"{"hono": "*"}"#)).unwrap();
    // A manifest that is newer than `node_modules` would make the build download the dependency.
    File::open(manifest).unwrap().set_modified(UNIX_EPOCH).unwrap();
    let modules = fs::read_link(service.file("node_modules")).unwrap();
    std::os::unix::fs::symlink(modules, dir.join("node_modules")).unwrap();

    stdout(service.coracle(&["deploy", "."]).current_dir(dir));
    check_runs(service, &JAVASCRIPT);
}

fn create(service: &Project, template: &str) -> PathBuf {
    stdout(service.coracle(&["new", "scripts", "--language", template]).current_dir(&service.root));
    service.root.path().join("scripts")
}

fn check_runs(service: &Project, scripts: &Scripts) {
    let cluster = service.cluster();
    let api = cluster.rest("first --role run --app scripts");
    let run = |script: &str| {
        cluster.write("script", script);
        api.expect(201, &format!("POST {RUNS}?wait=true"), "--data-binary @script")
    };

    assert_eq!(printed(&run(scripts.one_line)), "2\n");
    assert_eq!(printed(&run(scripts.dependency)).to_lowercase(), "true\n");
    let exited = run(scripts.exit);
    assert_eq!(json!([exited["exitCode"], exited["stdout"]]), json!([42, "a"]), "{exited:#}");
    for (script, expected) in scripts.failures {
        let failed = run(script);
        let stderr = failed["stderr"].as_str().unwrap_or_default();
        assert!(failed["exitCode"] == 1 && stderr.contains(expected), "{failed:#}");
    }

    let [first, second] = [scripts.random; 2].map(|script| printed(&run(script)));
    assert!(first.split(' ').zip(second.split(' ')).all(|(a, b)| a != b), "{first}{second}");

    let [main, library, manifest] = scripts.names;
    cluster.write(main, scripts.main);
    cluster.write(library, scripts.library);
    cluster.write(manifest, "{}");
    let form = format!("-F stdin=data -F file=@{main} -F file=@{library} -F file=@{manifest}");
    let written = api.expect(201, &format!("POST {RUNS}?wait=true&arg={main}&arg=-a&arg=b"), &form);
    let content = "-a b data library {}";
    let expected = json!([{"path": "a/b.txt", "size": content.len(), "content": content}]);
    assert_eq!(written["files"], expected, "{written:#}");
    assert_eq!(printed(&run(scripts.leftovers)), "0\n");

    let named = format!("POST {RUNS}?wait=true&arg=named-{main}");
    let missing = api.expect(201, &named, "");
    assert!(missing["stderr"].as_str().unwrap().contains(&format!("/app/named-{main}")), "{missing:#}");
    cluster.write("script", scripts.exit);
    let exited = api.expect(201, &named, &format!("-F 'file=@script;filename=named-{main}'"));
    assert_eq!(json!([exited["exitCode"], exited["stderr"]]), json!([42, ""]), "{exited:#}");

    check_privacy(service, scripts);
}

fn check_privacy(service: &Project, scripts: &Scripts) {
    let cluster = service.cluster();
    let owner = cluster.rest("owner --role run --app scripts");
    let other = cluster.rest("other --role run --app scripts");
    cluster.write("script", scripts.endless);
    let started = owner.expect(202, &format!("POST {RUNS}"), "--data-binary @script");
    let path = format!("{RUNS}/{}", started["name"].as_str().unwrap());

    assert_eq!(other.expect(200, &format!("GET {RUNS}"), "")["items"], json!([]));
    for request in [format!("GET {path}"), format!("GET {path}/stdout"), format!("POST {path}/cancel")] {
        other.expect(404, &request, "");
    }

    assert_eq!(owner.expect(200, &format!("GET {RUNS}"), "")["items"][0]["name"], started["name"]);
    assert_eq!(owner.expect(200, &format!("POST {path}/cancel?wait=true"), "")["reason"], "Canceled");
}

/// The standard output of a run that must have succeeded.
#[track_caller]
fn printed(run: &Value) -> String {
    assert_eq!(run["state"], "Succeeded", "{run:#}");
    run["stdout"].as_str().unwrap().to_owned()
}
