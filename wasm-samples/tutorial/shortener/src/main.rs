//! A URL shortener. All replicas share its links, which outlive them.
//!
//! | Request | Response |
//! |---|---|
//! | `POST /` with a URL as the body | The path of a new link |
//! | `GET /{id}` | A redirect to the URL |
//! | `GET /{id}/visits` | The number of redirects so far |

use axum::Router;
use axum::extract::Path;
use axum::http::{StatusCode, Uri};
use axum::response::Redirect;
use axum::routing::{get, post};

use self::wasi::keyvalue::{atomics, store};

wit_bindgen::generate!();

type Result<T> = std::result::Result<T, StatusCode>;

#[wstd_axum::http_server]
fn main() -> Router {
    Router::new().route("/", post(create)).route("/{id}", get(follow)).route("/{id}/visits", get(visits))
}

async fn create(url: String) -> Result<(StatusCode, String)> {
    let url: Uri = url.trim().parse().map_err(|_| StatusCode::BAD_REQUEST)?;
    if !matches!(url.scheme_str(), Some("http" | "https")) {
        return Err(StatusCode::BAD_REQUEST);
    }
    let bucket = store::open("default")?;
    // Increments are atomic, so replicas never get the same ID.
    let id = atomics::increment(&bucket, "last-id", 1)?;
    bucket.set(&format!("url/{id}"), url.to_string().as_bytes())?;
    Ok((StatusCode::CREATED, format!("/{id}\n")))
}

async fn follow(Path(id): Path<u64>) -> Result<Redirect> {
    let bucket = store::open("default")?;
    let url = bucket.get(&format!("url/{id}"))?.ok_or(StatusCode::NOT_FOUND)?;
    atomics::increment(&bucket, &format!("visits/{id}"), 1)?;
    Ok(Redirect::temporary(&String::from_utf8_lossy(&url)))
}

async fn visits(Path(id): Path<u64>) -> Result<String> {
    let count = store::open("default")?.get(&format!("visits/{id}"))?;
    Ok(format!("{}\n", String::from_utf8_lossy(count.as_deref().unwrap_or(b"0"))))
}

impl From<store::Error> for StatusCode {
    fn from(error: store::Error) -> Self {
        eprintln!("key-value store: {error}");
        Self::SERVICE_UNAVAILABLE
    }
}
