//! Serves a template's project on its usual host, and on `wasmtime serve`.

use std::fs;
use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;

use anyhow::Result;
use wasmparser::{Parser, Payload};

use crate::programs::output;
use crate::system::System;

/// Starts a host for a project that `coracle build` has built. The first path is the host's program.
pub type Start = fn(&mut System, &Path, &Path, SocketAddr) -> Result<()>;

pub fn gunicorn(system: &mut System, gunicorn: &Path, project: &Path, address: SocketAddr) -> Result<()> {
    let options =
        [format!("--workers={}", std::thread::available_parallelism()?), format!("--bind={address}")];
    system.spawn("gunicorn", Command::new(gunicorn).args(options).arg("--chdir").arg(project).arg("app:app"))
}

pub fn uvicorn(system: &mut System, uvicorn: &Path, project: &Path, address: SocketAddr) -> Result<()> {
    let mut command = Command::new(uvicorn);
    command.args([format!("--host={}", address.ip()), format!("--port={}", address.port())]);
    system.spawn("uvicorn", command.arg("--app-dir").arg(project).arg("app:app"))
}

pub fn node(system: &mut System, node: &Path, project: &Path, address: SocketAddr) -> Result<()> {
    let mut command = Command::new(node);
    command.env("BIND_ADDRESS", address.ip().to_string()).env("PORT", address.port().to_string());
    system.spawn("node", command.arg(project.join("server.js")))
}

pub fn workerd(system: &mut System, workerd: &Path, project: &Path, address: SocketAddr) -> Result<()> {
    let bundle = ["src/index.js", "--bundle", "--format=esm"];
    system.write("worker.js", output(Command::new("esbuild").args(bundle).current_dir(project))?)?;
    let config = format!(
        r#"using Workerd = import "/workerd/workerd.capnp";
        const app :Workerd.Worker = (compatibilityDate = "2026-01-01", modules = [(name = "main", esModule = embed "worker.js")]);
        const config :Workerd.Config = (
            services = [(name = "app", worker = .app)],
            sockets = [(name = "http", address = "{address}", service = "app")]);"#
    );
    system.write("config.capnp", config)?;
    system.spawn("workerd", Command::new(workerd).args(["serve", "config.capnp"]))
}

pub fn go(system: &mut System, go: &Path, project: &Path, address: SocketAddr) -> Result<()> {
    let source = fs::read_to_string(project.join("main.go"))?;
    system.write("main.go", source.replace(":8080", &address.to_string()))?;
    output(Command::new(go).args(["build", "main.go"]).current_dir(system.dir()))?;
    system.spawn("go", &mut Command::new(system.dir().join("main")))
}

pub fn tokio(system: &mut System, cargo: &Path, project: &Path, address: SocketAddr) -> Result<()> {
    let manifest = r#"package = { name = "main", edition = "2024" }
        bin = [{ name = "main", path = "main.rs" }]
        dependencies = { axum = "0.8", serde_json = "1", tokio = { version = "1", features = ["rt-multi-thread"] } }"#;
    let main = format!(
        r#"#[tokio::main]
        async fn main() -> std::io::Result<()> {{
            axum::serve(tokio::net::TcpListener::bind("{address}").await?, router()).await
        }}
        fn router"#
    );
    let source = fs::read_to_string(project.join("src/main.rs"))?;
    system.write("Cargo.toml", manifest)?;
    system.write("main.rs", source.replace("#[wstd_axum::http_server]\nfn main", &main))?;
    output(Command::new(cargo).args(["install", "--path=.", "--root=."]).current_dir(system.dir()))?;
    system.spawn("axum", &mut Command::new(system.dir().join("bin/main")))
}

pub fn wasmtime(system: &mut System, wasmtime: &Path, project: &Path, address: SocketAddr) -> Result<()> {
    let module = fs::read(project.join("app.wasm"))?;
    for payload in Parser::new(0).parse_all(&module) {
        if let Payload::CustomSection(section) = payload?
            && section.name() == "coracle:layer"
        {
            let layer = system.write("layer.tar.gz", section.data())?;
            output(Command::new("tar").arg("-xf").arg(layer).current_dir(system.dir()))?;
        }
    }
    let mut command = Command::new(wasmtime);
    command.args(["serve", "-Scli", "--dir=.::/", &format!("--addr={address}")]);
    command.args(["--max-instance-reuse-count=1000000", "--idle-instance-timeout=600s"]);
    command.arg(super::stubs::link(system, &module)?);
    system.spawn("wasmtime", &mut command)
}
