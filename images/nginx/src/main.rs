//! `nginx`: a static web server for tests that use the nginx image as a placeholder. It serves
//! `/usr/share/nginx/html` over HTTP/1.1, always stays in the foreground, and exits with code 0 when its
//! container stops.
//!
//! Of an nginx configuration, only the ports of `listen` directives are used.
//!
//! The images of static sites pass `--site`, which enables what nginx does not do: listening on `PORT`, serving
//! `a.html` for `/a`, and using `404.html`.

mod cache;
mod config;
mod connection;
mod headers;
mod response;
mod server;
mod site;

use std::process::ExitCode;

// `wit/` contains a copy of the `coracle:lifecycle` interface.
wit_bindgen::generate!({
    path: "wit",
    world: "nginx",
    with: { "wasi:io/poll@0.2.0": wasip2::io::poll },
    generate_all,
});

const VERSION: &str = "nginx (Coracle static web server)";

fn main() -> ExitCode {
    match run(std::env::args().skip(1)) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("nginx: {error}");
            ExitCode::FAILURE
        }
    }
}

fn run(mut args: impl Iterator<Item = String>) -> Result<(), String> {
    let mut file = None;
    let mut serves = true;
    let mut is_site = false;
    while let Some(option) = args.next() {
        let mut value = || args.next().ok_or(format!("option {option:?} requires a value"));
        match option.as_str() {
            "--site" => is_site = true,
            "-c" => file = Some(value()?),
            "-e" | "-g" | "-p" => drop(value()?),
            "-q" => {}
            // Hooks send `-s quit` or `-s reload`. There is nothing to reload, and the stop request follows.
            "-s" => return value().map(drop),
            "-t" | "-T" => serves = false,
            "-v" | "-V" => {
                eprintln!("nginx version: {VERSION}");
                return Ok(());
            }
            _ => return Err(format!("invalid option: {option:?}")),
        }
    }
    let ports = match std::env::var("PORT").ok().filter(|_| is_site) {
        Some(port) => [port.parse().map_err(|_| format!("invalid PORT {port:?}: expected a number"))?].into(),
        None => config::ports(file.as_deref())?,
    };
    if serves { server::run(&ports, &mut site::Site::new(!is_site)) } else { Ok(()) }
}
