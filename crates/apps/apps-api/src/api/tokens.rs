//! The routes for access tokens. They are authorized as the resource `tokens`, which exists only for that.

use aide::axum::ApiRouter;
use aide::axum::routing::{delete_with, get_with};
use aide::transform::TransformOperation;
use coracle_api::status::{Details, Status};
use coracle_apps_types::GROUP;
use futures::FutureExt as _;

use super::content::{Content, Json};
use super::parameters::{Page, Paging, Parameters, Path};
use super::reply::{Outcome, Reply};
use super::{NAMESPACE_PATH, Result};
use crate::caller::Caller;
use crate::request::read_body;
use crate::tokens::{self, Token, TokenRequest};

const TOKENS: (&str, &str) = (GROUP, "tokens");

pub(super) fn routes() -> ApiRouter {
    let collection = get_with(list, |operation| named(operation, "listTokens", "List access tokens"))
        .post_with(create, |operation| named(operation, "createToken", "Create an access token"));
    let item = delete_with(revoke, |operation| named(operation, "revokeToken", "Revoke an access token"));
    ApiRouter::new()
        .api_route(&format!("{NAMESPACE_PATH}/tokens"), collection)
        .api_route(&format!("{NAMESPACE_PATH}/tokens/{{token}}"), item)
}

fn named<'a>(operation: TransformOperation<'a>, id: &str, summary: &str) -> TransformOperation<'a> {
    operation.id(id).tag("Tokens").summary(summary)
}

async fn list(
    path: Path,
    Parameters(paging): Parameters<Paging>,
    caller: Caller,
) -> Result<Reply<Page<Token>>> {
    caller.server.authorize("list", TOKENS, path.namespace(), None).await?;
    let all = tokens::list(&caller.privileged(), path.namespace()).await?;
    Ok(paging.ascending(all, |token| token.name.clone()).into())
}

async fn create(
    path: Path,
    caller: Caller,
    mut content: Content<Json<TokenRequest>>,
) -> Result<Reply<Token, 201>> {
    caller.server.authorize("create", TOKENS, path.namespace(), None).await?;
    let request = serde_json::from_slice(&read_body(&mut content.body).await?);
    let request = request.map_err(|error| Status::bad_request(format!("invalid request body: {error}")))?;
    Ok(tokens::create(&caller, path.namespace(), &request).boxed().await?.into())
}

async fn revoke(path: Path, caller: Caller) -> Result<Reply<Outcome>> {
    let name = path.get("token");
    caller.server.authorize("delete", TOKENS, path.namespace(), Some(name)).await?;
    tokens::revoke(&caller, path.namespace(), name).await?;
    let details = Details { name: name.to_owned(), kind: "tokens".to_owned(), ..Details::default() };
    Ok(Outcome(Status::success(Some(details))).into())
}
