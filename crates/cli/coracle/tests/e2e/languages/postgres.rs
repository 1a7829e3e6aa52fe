//! A PostgreSQL server that requires TLS. Its user `app` has the password `hunter2`.

use std::fs;
use std::net::TcpListener;
use std::os::unix::fs::{MetadataExt as _, chown};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use tempfile::TempDir;

use crate::harness::stdout;

/// The name under which pods reach the host's loopback interface.
pub(super) const HOST: &str = "host.coracle.internal";
/// PostgreSQL does not run as root.
const NOBODY: u32 = 65534;
/// `python_postgres/checks.py` creates the users other than `app`.
const HBA: &str = "
hostssl   all app         127.0.0.1/32 scram-sha-256
hostssl   all certificate 127.0.0.1/32 cert
hostssl   all cleartext   127.0.0.1/32 password
hostnossl all legacy      127.0.0.1/32 md5
";

pub(super) struct Server {
    programs: PathBuf,
    /// Contains `ca.crt`, `client.crt` and `client.key`.
    pub(super) dir: TempDir,
    is_root: bool,
    pub(super) port: u16,
}

impl Server {
    pub(super) fn start(initdb: &Path) -> Self {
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
