//! A guestbook with static assets, a secret and a SQLite database.
//!
//! | Request | Response |
//! |---|---|
//! | `GET /`, `GET /style.css` | A file from `static` |
//! | `GET /entries` | All messages, one per line |
//! | `POST /entries` with a message as the body | Stores it, if the `api-key` header equals the secret `API_KEY` |

use axum::Router;
use axum::http::header::CONTENT_TYPE;
use axum::http::{HeaderMap, StatusCode};
use axum::response::IntoResponse;
use axum::routing::get;

use self::fermyon::spin::sqlite::{Connection, QueryResult, Value};

wit_bindgen::generate!();

type Result<T> = std::result::Result<T, StatusCode>;

#[wstd_axum::http_server]
fn main() -> Router {
    Router::new()
        .route("/", get(|| asset("static/index.html", "text/html")))
        .route("/style.css", get(|| asset("static/style.css", "text/css")))
        .route("/entries", get(list).post(add))
}

async fn asset(path: &'static str, content_type: &'static str) -> Result<impl IntoResponse> {
    Ok(([(CONTENT_TYPE, content_type)], std::fs::read(path).map_err(internal)?))
}

async fn list() -> Result<String> {
    let rows = execute("SELECT message FROM entries ORDER BY id", &[])?.rows;
    let lines = rows.iter().filter_map(|row| match &row.values[..] {
        [Value::Text(message)] => Some(format!("{message}\n")),
        _ => None,
    });
    Ok(lines.collect())
}

async fn add(headers: HeaderMap, message: String) -> Result<StatusCode> {
    match (std::env::var("API_KEY"), headers.get("api-key")) {
        (Ok(expected), Some(key)) if *key == expected => {
            execute("INSERT INTO entries (message) VALUES (?)", &[Value::Text(message)])?;
            Ok(StatusCode::CREATED)
        }
        _ => Err(StatusCode::FORBIDDEN),
    }
}

fn execute(statement: &str, parameters: &[Value]) -> Result<QueryResult> {
    Connection::open("default").and_then(|database| database.execute(statement, parameters)).map_err(internal)
}

fn internal(error: impl std::fmt::Display) -> StatusCode {
    eprintln!("request failed: {error}");
    StatusCode::INTERNAL_SERVER_ERROR
}
