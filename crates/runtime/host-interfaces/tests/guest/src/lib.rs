//! HTTP handlers that call host capabilities: `p2` with the synchronous interfaces, and `p3` with Spin's SDK.
//!
//! A request's query is an action and its arguments, separated by commas. The response is the result, or `error: `
//! and the error.
//!
//! | Query | Result |
//! |---|---|
//! | `get,STORE,KEY`, `set,STORE,KEY,VALUE`, `delete,STORE,KEY`, `keys,STORE` | Through Spin's interface |
//! | `variable,NAME`, `env,NAME`, `file,PATH`, `write,PATH`, `header,NAME` | The value |
//! | `sqlite,DATABASE`, `redis,URL`, `postgres,URL` | Adds a row or increments a key, and returns the count |
//! | `increment,STORE,KEY`, `swap,STORE,KEY`, `fill,STORE,KEY,BYTES` | `p2` only: through `wasi:keyvalue` |
//! | `blob,NAME,CONTENT`, `log,MESSAGE`, `connect,ADDRESS` | `p2` only |
//! | `time,get,STORE,COUNT`, `time,set,STORE,COUNT` | `p2` only: the median latency in microseconds |
//! | `fetch,URL`, `llm` | `p3` only |

#[cfg(feature = "p2")]
mod p2;
#[cfg(feature = "p3")]
mod p3;

const CREATE_TABLE: &str = "CREATE TABLE IF NOT EXISTS visits (note TEXT)";

struct Error(String);

impl<E: std::fmt::Debug> From<E> for Error {
    fn from(error: E) -> Self {
        Self(format!("{error:?}"))
    }
}

fn describe(result: Result<String, Error>) -> String {
    result.unwrap_or_else(|Error(error)| format!("error: {error}"))
}

fn text(value: Option<Vec<u8>>) -> String {
    value.map_or("none".into(), |value| String::from_utf8_lossy(&value).into())
}

/// The actions that use only the standard library.
fn common(words: &[&str]) -> Result<String, Error> {
    Ok(match *words {
        ["env", name] => std::env::var(name)?,
        ["file", path] => std::fs::read_to_string(path)?,
        ["write", path] => std::fs::write(path, "changed").map(|()| "written".into())?,
        _ => "ok".into(),
    })
}
