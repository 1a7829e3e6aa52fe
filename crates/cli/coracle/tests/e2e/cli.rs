//! Tests of the command-line interface: config files, errors and hints, messages and progress.

use std::fs::{self, File};
use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::TcpListener;
use std::process::{Command, Stdio};
use std::sync::mpsc;

use rustix::fs::{Mode, OFlags};
use rustix::pty::{OpenptFlags, grantpt, openpt, ptsname, unlockpt};

use crate::harness::{Cluster, cold, coracle, expect_exit, failure, output, spawn_until_line};

const MODULE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../../wasm-samples/prebuilt/hello.wasm");

/// Runs a command that must succeed with a pseudoterminal as stderr. Returns what it wrote there.
fn run_on_terminal(mut command: Command) -> String {
    let mut screen = File::from(openpt(OpenptFlags::RDWR | OpenptFlags::NOCTTY).unwrap());
    grantpt(&screen).and_then(|()| unlockpt(&screen)).unwrap();
    let flags = OFlags::RDWR | OFlags::NOCTTY | OFlags::CLOEXEC;
    let terminal = rustix::fs::open(ptsname(&screen, Vec::new()).unwrap(), flags, Mode::empty()).unwrap();
    let mut child = command.env("TERM", "xterm").stdout(Stdio::null()).stderr(terminal).spawn().unwrap();
    drop(command);
    let mut bytes = Vec::new();
    // Linux reports the end of the output as EIO.
    let _ = screen.read_to_end(&mut bytes);
    let text = String::from_utf8_lossy(&bytes).into_owned();
    assert!(child.wait().unwrap().success(), "{text}");
    text
}

#[test]
fn agent_joins_with_config_file_and_environment_takes_precedence() {
    let cluster = Cluster::machines();
    let _server = cluster.launch_server(&[]);
    let [agent, unused, config] = ["agent", "unused", "c.yaml"].map(|name| cluster.path(name));
    let url = cluster.url();
    let token = cluster.token();
    let yaml = format!("server: {url}\ntoken: {token}\nnode-name: edge\ndisable-gateway: true\n");
    fs::write(&config, format!("{yaml}data-dir: {}", unused.display())).unwrap();
    let command = coracle(&agent, &["agent", "--config", config.to_str().unwrap()]);
    let _agent = spawn_until_line(command, "node edge is running");
    assert!(agent.join("edge").is_dir() && !unused.exists());
}

#[test]
fn install_copies_config_file_into_unit_except_token() {
    let root = tempfile::tempdir().unwrap();
    let root = root.path();
    let token = format!("c1.{}.abcdef.0123456789abcdef", "A".repeat(43));
    let yaml = format!("server: https://127.0.0.1:1\ntoken: {token}\ndevice: [zeros=/dev/zero]");
    fs::write(root.join("c.yaml"), yaml).unwrap();
    let line = "agent install --system --root . --program /bin/coracle --config c.yaml";
    expect_exit(0, coracle(root, &[]).args(line.split(' ')).current_dir(root));
    let unit = fs::read_to_string(root.join("etc/systemd/system/coracle-agent.service")).unwrap();
    assert!(
        unit.contains("--server=https://127.0.0.1:1") && unit.contains("DeviceAllow=/dev/zero"),
        "{unit}"
    );
    assert!(!unit.contains("--config") && !unit.contains(&token), "{unit}");
    assert!(fs::read_to_string(root.join("etc/coracle/agent.env")).unwrap().contains(&token));
}

#[test]
fn invalid_config_file_is_a_usage_error() {
    let dir = tempfile::tempdir().unwrap();
    for (yaml, expected) in [
        (
            "prot: 1",
            "error: invalid config file c.yaml: unknown key \"prot\"\nhint: did you mean \"port\"?\n",
        ),
        ("from: snapshot", "hint: the config file sets --from\n"),
    ] {
        fs::write(dir.path().join("c.yaml"), yaml).unwrap();
        let output = coracle(dir.path(), &["up", "--config", "c.yaml"]).current_dir(&dir).output().unwrap();
        assert_eq!(output.status.code(), Some(2));
        assert!(output.stderr.ends_with(expected.as_bytes()), "{output:?}");
    }
}

#[test]
fn invalid_token_hint_depends_on_the_command() {
    let data = tempfile::tempdir().unwrap();
    let root = data.path().to_str().unwrap();
    for (command, hint) in [
        (&["agent", "--server"][..], "`coracle join-token create --agent`"),
        (&["agent", "install", "--root", root, "--server"], "`coracle join-token create --agent`"),
        (&["server", "--join"], "`coracle join-token create`"),
    ] {
        let stderr = failure(data.path(), &[command, &["https://127.0.0.1:1", "--token", "x"]].concat());
        let (notes, lines): (Vec<_>, Vec<_>) = stderr.lines().partition(|line| line.contains("debug build"));
        assert_eq!(
            notes.len(),
            usize::from(cfg!(debug_assertions) && !command.contains(&"install")),
            "{stderr}"
        );
        assert_eq!(lines.len(), 2, "{stderr}");
        assert!(lines[0].starts_with("error: invalid join token"), "{stderr}");
        assert!(lines[1].starts_with("hint: ") && lines[1].contains(hint), "{stderr}");
    }
}

#[test]
fn token_kind_is_reported_on_stderr() {
    let cluster = Cluster::machines();
    let _server = cluster.launch_server(&[]);
    for (command, kind) in [(&["join-token"][..], "server"), (&["join-token", "create", "--agent"], "agent")]
    {
        let (stdout, stderr) = expect_exit(0, &mut coracle(cluster.data_dir(), command));
        let ["c1", _, id, secret] = stdout.trim().split('.').collect::<Vec<_>>()[..] else {
            panic!("{stdout}")
        };
        assert!(stderr.starts_with("using context "), "{stderr}");
        assert!(stderr.contains(&format!("\ncreated {kind} token {id} ")), "{stderr}");
        assert_eq!(stderr.contains("full control"), kind == "server", "{stderr}");
        assert!(!stderr.contains(secret), "{stderr}");
    }
}

#[test]
fn image_commands_follow_the_kubeconfig_and_report_their_target() {
    let cluster = Cluster::machines();
    let _server = cluster.launch_server(&[]);
    let data = cluster.data_dir();
    let url = cluster.url_of(0);
    let [home, other] = ["home", "other"].map(|name| cluster.path(name));
    let image = |arguments: &[&str]| {
        let mut command = coracle(data, &["image"]);
        command.env_remove("CORACLE_DATA_DIR").env("XDG_DATA_HOME", &home);
        expect_exit(0, command.env("KUBECONFIG", data.join("kubeconfig")).args(arguments)).1
    };
    let stderr = image(&["load", MODULE, "loaded:v1"]);
    assert!(stderr.contains(data.to_str().unwrap()) && !stderr.contains("warning"), "{stderr}");
    assert!(output(data, &["image", "ls"]).contains("loaded:v1") && !home.exists());
    assert_eq!(image(&["push", "loaded:v1"]), format!("using context \"coracle\" at {url}\n"));

    let other = other.to_str().unwrap();
    image(&["pull", "coracle.local/loaded:v1", "--data-dir", other]);
    let stderr = image(&["load", MODULE, "elsewhere:v1", "--data-dir", other]);
    assert!(stderr.contains(other) && stderr.contains("hint: use `coracle image push`"), "{stderr}");
    assert!(!output(data, &["image", "ls"]).contains("elsewhere:v1"));
}

#[test]
fn commands_only_read_the_version_of_another_kind_of_cluster() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    let (sender, requests) = mpsc::channel();
    std::thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            let lines = BufReader::new(&stream).lines().map_while(Result::ok);
            let head: Vec<_> = lines.take_while(|line| !line.is_empty()).collect();
            let line = head.into_iter().next().unwrap_or_default();
            let (status, body) = match line.contains("/unavailable/") {
                true => (
                    "503 Service Unavailable",
                    r#"{"status": "Failure", "message": "no quorum", "code": 503}"#,
                ),
                false => ("200 OK", r#"{"gitVersion": "v1.34.1"}"#),
            };
            let _ = sender.send(line);
            let _ = write!(&stream, "HTTP/1.1 {status}\r\ncontent-length: {}\r\n\r\n{body}", body.len());
        }
    });
    let home = tempfile::tempdir().unwrap();
    let home = home.path();
    fs::create_dir(home.join(".kube")).unwrap();
    // Without a CA, the client would need the system's.
    coracle_pki::tls::install();
    fs::write(home.join(".kube/ca.crt"), coracle_pki::Pki::load_or_create(None).unwrap().ca_pem()).unwrap();
    let cluster =
        serde_json::json!({"server": format!("http://{address}"), "certificate-authority": "ca.crt"});
    let kubeconfig = serde_json::json!({
        "current-context": "work",
        "contexts": [{"name": "work", "context": {"cluster": "work"}}],
        "clusters": [{"name": "work", "cluster": cluster}],
    });
    fs::write(home.join(".kube/config"), kubeconfig.to_string()).unwrap();
    fs::copy(MODULE, home.join("app.wasm")).unwrap();
    for line in [
        "deploy app.wasm",
        "app delete shop",
        "image push app.wasm app:v1",
        "backup volume restore data data.tar.gz",
        "upgrade --rollback 0.1.0",
        "join-token create",
        "admin encryption rotate-keys",
        "admin store member remove 1",
        "admin pki rotate-ca start",
        "cluster reset default",
        "debug profile shop",
        "ui --no-open",
        "debug dump",
    ] {
        let mut command = coracle(home, &[]);
        command.args(line.split(' ')).current_dir(home).env("HOME", home);
        for name in ["KUBECONFIG", "CORACLE_DATA_DIR", "XDG_DATA_HOME", "XDG_STATE_HOME"] {
            command.env_remove(name);
        }
        let stderr = String::from_utf8(command.output().unwrap().stderr).unwrap();
        assert!(
            stderr.contains("is not a Coracle cluster") && stderr.contains("\nhint: "),
            "{line}: {stderr}"
        );
        let received: Vec<_> = requests.try_iter().collect();
        assert!(received.len() == 1 && received[0].contains("/version "), "{line}: {received:?}");
    }

    // A server that responds does not need to be started.
    let unavailable = home.join(".kube/unavailable");
    let server = format!("http://{address}");
    fs::write(&unavailable, kubeconfig.to_string().replace(&server, &format!("{server}/unavailable")))
        .unwrap();
    let stderr = failure(home, &["app", "list", "--kubeconfig", unavailable.to_str().unwrap()]);
    assert!(stderr.contains("no quorum") && stderr.contains("hint: try again"), "{stderr}");

    // The context of `coracle up` is only in its own kubeconfig.
    let local = home.join("kubeconfig");
    fs::write(&local, "").unwrap();
    let mut command = coracle(home, &[]);
    command.args(["cluster", "reset", "default", "--context", "coracle"]).env("HOME", home);
    let output = command.env("CORACLE_DATA_DIR", home).env_remove("KUBECONFIG").output().unwrap();
    let stderr = String::from_utf8(output.stderr).unwrap();
    assert!(stderr.contains(&format!("`export KUBECONFIG={}`", local.display())), "{stderr}");
}

#[test]
fn progress_is_shown_only_on_a_terminal() {
    let cluster = Cluster::machines();
    let _server = cluster.launch_server(&[]);
    for (arguments, message) in [
        (&["image", "push", MODULE, "app:v1"][..], "Pushing"),
        (&["image", "pull", "coracle.local/app:v1"], "Pulling"),
        (&["image", "compile", "coracle.local/app:v1"], "Compiling"),
    ] {
        let screen = run_on_terminal(cold(coracle(cluster.data_dir(), arguments)));
        assert!(screen.contains(&format!("{message} coracle.local/app:v1")), "{screen:?}");
        let (_, stderr) = expect_exit(0, coracle(cluster.data_dir(), arguments).env("TERM", "xterm"));
        assert!(!stderr.contains(message) && !stderr.contains('\x1b'), "{stderr:?}");
    }
}

#[test]
fn missing_console_is_explained_instead_of_printing_a_url() {
    let dir = tempfile::tempdir().unwrap();
    let data = dir.path().join("data");
    let log = dir.path().join("stderr");
    let mut up = coracle(&data, &["up", "--port", "0", "--agents", "0", "-o", "json"]);
    up.stderr(File::create(&log).unwrap());
    let (_cluster, ready) = spawn_until_line(up, "{");
    let ui = coracle(&data, &["ui", "--no-open"]).output().unwrap();

    let is_missing = coracle_console::EMBEDDED.is_empty();
    assert_eq!(ready.contains(r#""console":null"#), is_missing, "{ready}");
    assert_eq!(ui.stdout.is_empty(), is_missing, "{ui:?}");
    for stderr in [fs::read_to_string(log).unwrap(), String::from_utf8(ui.stderr).unwrap()] {
        assert_eq!(stderr.contains("\nhint: install Node.js"), is_missing, "{stderr}");
    }
}
