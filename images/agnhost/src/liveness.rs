//! `liveness`: a server whose health check starts failing after ten seconds.

use std::time::{Duration, Instant};

use crate::CommandResult;
use crate::http::{Request, Response, serve};

const PORT: u16 = 8080;
/// How long `/healthz` reports success.
const HEALTHY_DURATION: Duration = Duration::from_secs(10);

pub async fn main() -> CommandResult {
    let started = Instant::now();
    serve(PORT, move |request| std::future::ready(handle_request(&request, started.elapsed()))).await
}

fn handle_request(request: &Request, age: Duration) -> Response {
    match request.path().as_str() {
        "/started" => Response::ok(format!("{age:?}")),
        "/healthz" if age > HEALTHY_DURATION => Response::new(500, format!("error: {}", age.as_secs_f64())),
        "/healthz" => Response::ok("ok"),
        "/redirect" => Response::redirect(302, &request.value("loc")),
        _ => Response::new(404, "404 page not found\n"),
    }
}
