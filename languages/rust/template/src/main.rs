//! A web service that uses axum.

use axum::extract::Path;
use axum::routing::get;
use axum::{Json, Router};
use serde_json::{Value, json};

#[wstd_axum::http_server]
fn main() -> Router {
    Router::new().route("/", get(index)).route("/hello/{name}", get(hello))
}

async fn index() -> &'static str {
    "Hello from Rust\n"
}

async fn hello(Path(name): Path<String>) -> Json<Value> {
    Json(json!({ "hello": name }))
}
