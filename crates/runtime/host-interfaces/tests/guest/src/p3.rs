//! The handler that uses Spin's SDK.

use spin_sdk::http::body::IncomingBodyExt as _;
use spin_sdk::http::{self, Request};
use spin_sdk::key_value::Store;
use spin_sdk::{http_service, llm, pg, redis, sqlite, variables};

use crate::{CREATE_TABLE, Error, common, describe, text};

#[http_service]
async fn handle(request: Request) -> String {
    describe(run(&request).await)
}

async fn run(request: &Request) -> Result<String, Error> {
    let query = request.uri().query().unwrap_or_default();
    if let Some(url) = query.strip_prefix("fetch,") {
        return Ok(text(Some(http::get(url).await?.into_body().bytes().await?.into())));
    }
    let words: Vec<_> = query.split(',').collect();
    Ok(match words[..] {
        ["get", store, key] => text(Store::open(store).await?.get(key).await?),
        ["set", store, key, value] => {
            Store::open(store).await?.set(key, value).await.map(|()| value.into())?
        }
        ["delete", store, key] => {
            let store = Store::open(store).await?;
            store.delete(key).await?;
            store.exists(key).await?.to_string()
        }
        ["keys", store] => Store::open(store).await?.get_keys().await.collect().await?.join(" "),
        ["variable", name] => variables::get(name).await?,
        ["header", name] => text(request.headers().get(name).map(|value| value.as_bytes().into())),
        ["sqlite", name] => {
            let database = sqlite::Connection::open(name).await?;
            database.execute(CREATE_TABLE, []).await?.collect().await?;
            database.execute("INSERT INTO visits VALUES (?)", ["note".into()]).await?.collect().await?;
            database.execute("SELECT * FROM visits", []).await?.collect().await?.len().to_string()
        }
        ["redis", url] => redis::Connection::open(url).await?.incr("visits").await?.to_string(),
        ["postgres", url] => {
            let database = pg::Connection::open(url).await?;
            database.execute(CREATE_TABLE, []).await?;
            database.execute("INSERT INTO visits VALUES ($1)", [String::from("note").into()]).await?;
            database.query("SELECT * FROM visits", []).await?.collect().await?.len().to_string()
        }
        ["llm"] => llm::infer(llm::InferencingModel::Llama2Chat, "prompt")?.text,
        _ => common(&words)?,
    })
}
