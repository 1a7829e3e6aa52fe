//! Tests "PostgreSQL from Python" in `docs/guides/applications/databases.md`: the project in `python_postgres/` uses
//! Django, SQLAlchemy and psycopg with a real server, over TLS.

use std::fs;

use coracle_test_support::tool;

use super::postgres::{HOST, Server};
use super::{Project, curl};
use crate::harness::{Cluster, stdout};

const FILES: [(&str, &str); 5] = [
    ("app.py", include_str!("python_postgres/app.py")),
    ("checks.py", include_str!("python_postgres/checks.py")),
    ("manage.py", include_str!("python_postgres/manage.py")),
    ("requirements.txt", include_str!("python_postgres/requirements.txt")),
    ("settings.py", include_str!("python_postgres/settings.py")),
];

#[test]
fn django_and_sqlalchemy_reach_postgresql_over_tls() {
    let Some(mut project) = Project::python() else { return };
    let Some(initdb) = tool("initdb") else { return };
    if tool("curl").is_none() || tool("openssl").is_none() {
        return;
    }

    let server = Server::start(&initdb);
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
        files = ['tls/client.key']
        release-command = ['python', 'manage.py', 'migrate']
        env.DATABASE_URL = 'postgresql://app:hunter2@{HOST}:{port}/postgres?{options}'"
    );
    fs::write(project.file("coracle.toml"), settings).unwrap();

    project
        .use_cluster(Cluster::start().local().flag(format!("--expose-host-ports={port}")).launch().unwrap());
    let printed = stdout(&mut project.deploy(&["--timeout", "20m"]));
    let url = printed.split_whitespace().find(|word| word.starts_with("https://")).unwrap();

    assert_eq!(curl(&format!("{url}groups/b"), &[]), "b");
    assert_eq!(curl(&format!("{url}groups/Zo%C3%AB's"), &[]), "b,Zoë's");
    assert_eq!(curl(&format!("{url}groups/b"), &[]), "duplicate");
    stdout(&mut project.coracle(&["app", "exec", "--", "python", "-m", "unittest", "checks"]));
}
