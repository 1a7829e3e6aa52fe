//! `coracle admin token`: access tokens, through the applications API.

use anyhow::{Context as _, Result};
use coracle_apps_api::{Role, Token, TokenRequest};
use coracle_dialer::http_client::full;
use http::Request;
use http::header::CONTENT_TYPE;
use serde_json::{Value, json};

use super::app::client::{decode, escape, list_all};
use super::connection::Connection;
use super::output;
use super::target::Target;
use crate::cli::{AppOutput, TokenArgs, TokenCommand, TokenRole};
use crate::terminal;

pub(super) async fn run(arguments: TokenArgs) -> Result<()> {
    let target = Target::resolve(&arguments.cluster)?;
    let cluster = match arguments.command {
        TokenCommand::List => target.check("token").await?,
        _ => target.announce("token").await?,
    };
    let namespace = arguments.namespace.as_deref().unwrap_or(cluster.default_namespace());
    let path = format!("/coracle/v1/namespaces/{}/tokens", escape(namespace));
    let connection = Connection::new(target.config().await?, "token")?;

    match arguments.command {
        TokenCommand::Create { name, role, app, expires_in } => {
            let role = match role {
                TokenRole::View => Role::View,
                TokenRole::Run => Role::Run,
                TokenRole::Deploy => Role::Deploy,
                TokenRole::Admin => Role::Admin,
            };
            let request = TokenRequest { name, role, app, expires_in };
            create(&connection, &path, &request, arguments.output).await
        }
        TokenCommand::List => list(&connection, &path, arguments.output).await,
        TokenCommand::Revoke { name } => {
            let request = Request::delete(format!("{path}/{}", escape(&name))).body(full(""))?;
            let response =
                connection.send(request).await.with_context(|| format!("failed to revoke token {name}"))?;
            let status: Value = decode(response.into_body()).await?;
            output::print(arguments.output, &status, &format!("revoked token {name}"))
        }
    }
}

async fn create(
    connection: &Connection,
    path: &str,
    request: &TokenRequest,
    format: AppOutput,
) -> Result<()> {
    let body = full(json!(request).to_string());
    let response =
        connection.send(Request::post(path).header(CONTENT_TYPE, "application/json").body(body)?).await;
    let response = response.with_context(|| format!("failed to create token {}", request.name))?;
    let token: Token = decode(response.into_body()).await?;

    terminal::note(format_args!(
        "created token {} with the role {} for {} (expires {})",
        token.name,
        role(&token),
        scope(&token),
        output::time(Some(token.expires_at))
    ));
    output::print(format, &token, token.token.as_deref().unwrap_or_default())
}

async fn list(connection: &Connection, path: &str, format: AppOutput) -> Result<()> {
    let tokens: Vec<Token> = list_all(connection, path).await.context("failed to list tokens")?;
    let rows = tokens.iter().map(|token| {
        let expires = output::time(Some(token.expires_at));
        vec![token.name.clone(), role(token), scope(token), expires, token.created_by.clone()]
    });
    let table = output::table(&["NAME", "ROLE", "SCOPE", "EXPIRES", "CREATED BY"], rows);
    output::print(format, &json!({"items": tokens}), &table)
}

fn role(token: &Token) -> String {
    format!("{:?}", token.role).to_lowercase()
}

fn scope(token: &Token) -> String {
    match &token.app {
        Some(app) => format!("application {app}"),
        None => format!("namespace {}", token.namespace),
    }
}
