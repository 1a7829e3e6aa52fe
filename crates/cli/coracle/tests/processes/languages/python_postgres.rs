//! Tests "PostgreSQL from Python" in `docs/guides/applications/databases.md`: the project in `python_postgres/` uses
//! Django, SQLAlchemy and psycopg with a real server, over TLS.

use std::fs;
use std::net::TcpListener;
use std::os::unix::fs::{MetadataExt as _, chown};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use coracle_test_support::{skip, tool};
use tempfile::TempDir;

use super::{Project, curl};
use crate::harness::{Process, stdout};

const FILES: [(&str, &str); 5] = [
    ("app.py", include_str!("python_postgres/app.py")),
    ("checks.py", include_str!("python_postgres/checks.py")),
    ("manage.py", include_str!("python_postgres/manage.py")),
    ("requirements.txt", include_str!("python_postgres/requirements.txt")),
    ("settings.py", include_str!("python_postgres/settings.py")),
];
/// The name under which pods reach the host's loopback interface.
const HOST: &str = "host.coracle.internal";
/// PostgreSQL does not run as root.
const NOBODY: u32 = 65534;
/// `checks.py` creates the users other than `app`.
const HBA: &str = "
hostssl   all app         127.0.0.1/32 scram-sha-256
hostssl   all certificate 127.0.0.1/32 cert
hostssl   all cleartext   127.0.0.1/32 password
hostnossl all legacy      127.0.0.1/32 md5
";

#[test]
fn django_and_sqlalchemy_reach_postgresql_over_tls() {
    let Some(componentize) = tool("componentize-py") else { return };
    let Some(initdb) = tool("initdb") else { return };
    if tool("curl").is_none() || tool("openssl").is_none() {
        return;
    }
    let Ok(wheels) = std::env::var("CORACLE_WHEELS") else {
        return skip("wheels", "CORACLE_WHEELS is not set");
    };

    let server = Server::start(&initdb);
    let project = Project::new("python", componentize.parent().unwrap());
    for (name, content) in FILES {
        fs::write(project.file(name), content).unwrap();
    }
    fs::create_dir(project.file("tls")).unwrap();
    for name in ["ca.crt", "client.crt", "client.key"] {
        let content = fs::read(server.dir.path().join(name)).unwrap();
        fs::write(project.file("tls").join(name), content).unwrap();
    }

    let port = server.port;
    let options = "sslmode=verify-full&sslrootcert=/tls/ca.crt&channel_binding=require";
    let settings = format!(
        "name = 'hello'
        release-command = ['python', 'manage.py', 'migrate']
        env.DATABASE_URL = 'postgresql://app:hunter2@{HOST}:{port}/postgres?{options}'"
    );
    fs::write(project.file("coracle.toml"), settings).unwrap();

    let mut up = project.coracle(&["up", "--port=0", "--gateway-http-port=0", "--gateway-https-port=0"]);
    let _cluster = Process::start(up.arg(format!("--expose-host-ports={port}")));
    let mut deploy = project.coracle(&["deploy", ".", "--timeout", "20m"]);
    let printed = stdout(deploy.env("PIP_NO_INDEX", "1").env("PIP_FIND_LINKS", wheels));
    let url = printed.split_whitespace().find(|word| word.starts_with("https://")).unwrap();

    assert_eq!(curl(&format!("{url}groups/b"), &[]), "b");
    assert_eq!(curl(&format!("{url}groups/Zo%C3%AB's"), &[]), "b,Zoë's");
    assert_eq!(curl(&format!("{url}groups/b"), &[]), "duplicate");
    stdout(&mut project.coracle(&["app", "exec", "--", "python", "-m", "unittest", "checks"]));
}

struct Server {
    programs: PathBuf,
    dir: TempDir,
    is_root: bool,
    port: u16,
}

impl Server {
    fn start(initdb: &Path) -> Self {
        let programs = initdb.canonicalize().unwrap().parent().unwrap().to_owned();
        let dir = tempfile::tempdir().unwrap();
        let is_root = dir.path().metadata().unwrap().uid() == 0;
        if is_root {
            chown(dir.path(), Some(NOBODY), Some(NOBODY)).unwrap();
        }
        let port = TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap().port();
        let server = Self { programs, dir, is_root, port };

        let leaf = "-CA ca.crt -CAkey ca.key -addext basicConstraints=CA:FALSE";
        server.create_certificate("ca", "-subj /CN=ca");
        server.create_certificate("client", &format!("{leaf} -subj /CN=certificate"));
        server
            .create_certificate("server", &format!("{leaf} -subj /CN=db -addext subjectAltName=DNS:{HOST}"));

        fs::write(server.dir.path().join("password"), "hunter2").unwrap();
        let arguments = "-D data -U app -A scram-sha-256 --pwfile password -E UTF8 --no-locale --no-sync";
        stdout(server.command(initdb).args(arguments.split(' ')));
        fs::write(server.dir.path().join("data/pg_hba.conf"), HBA).unwrap();

        let tls = "-c ssl_cert_file=../server.crt -c ssl_key_file=../server.key -c ssl_ca_file=../ca.crt";
        let options = format!("-h 127.0.0.1 -p {port} -k '' -F -c ssl=on {tls}");
        stdout(server.pg_ctl().args(["start", "-w", "-l", "log", "-o", &options]));
        server
    }

    fn create_certificate(&self, name: &str, options: &str) {
        let key = "-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes";
        let arguments = format!("req -x509 -sha384 {key} -keyout {name}.key -out {name}.crt {options}");
        stdout(self.command(Path::new("openssl")).args(arguments.split(' ')));
    }

    fn pg_ctl(&self) -> Command {
        let mut command = self.command(&self.programs.join("pg_ctl"));
        command.args(["-D", "data"]);
        command
    }

    fn command(&self, program: &Path) -> Command {
        let mut command = Command::new(program);
        command.current_dir(self.dir.path());
        if self.is_root {
            command.uid(NOBODY).gid(NOBODY);
        }
        command
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        // This fails if the server never started.
        let _ = self.pg_ctl().args(["stop", "-m", "immediate"]).output();
    }
}
