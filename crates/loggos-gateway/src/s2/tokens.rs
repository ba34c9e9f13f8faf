//! `/v1/access-tokens`: issues, lists and revokes tokens with S2's scopes.
//!
//! They are tokens of the cluster, which `loggos token` lists and revokes too; tokens created by
//! that command are not accessible here. Guarantee: a token cannot issue one with a wider scope or
//! a later expiry.

use axum::http::{StatusCode, Uri};
use loggos_client::{Client, Token};
use s2_api::data::Json;
use s2_api::v1::access::{
    AccessTokenInfo, IssueAccessTokenRequest, IssueAccessTokenResponse, ListAccessTokensRequest,
    ListAccessTokensResponse, Operation, ResourceSet,
};
use s2_api::v1::error::ErrorCode;
use s2_common::access::AccessTokenId;

use super::clock::now_ms;
use super::error::{S2Error, S2Result};
use super::extract::{JsonBody, Named, query};
use super::grant::Grant;
use super::scope::{Issued, Scope};
use super::service::{date, page};

/// Returns the client for managing tokens. Fails if the gateway does not check tokens, because
/// issuing one would give a false sense of security.
async fn client(grant: &Grant) -> S2Result<Client> {
    if grant.caller.app.options.client.token.is_none() {
        let why = "this gateway does not use access tokens: start it with --token-file";
        return Err(S2Error::new(ErrorCode::NotImplemented, why));
    }
    Ok(grant.caller.app.client().await?)
}

fn info(token: &Token) -> Option<AccessTokenInfo> {
    let Issued { scope, auto_prefix_streams, expiry_subsec_ns } = Issued::of(token)?;
    let expires_at =
        token.expires_ms.and_then(|ms| date(ms).replace_nanosecond(expiry_subsec_ns).ok());
    let id = token.name.parse().ok()?;
    Some(AccessTokenInfo { id, expires_at, auto_prefix_streams, scope })
}

/// Builds the requested token, if the caller may issue it.
fn token_for(grant: &Grant, request: IssueAccessTokenRequest) -> S2Result<Token> {
    let IssueAccessTokenRequest { id, expires_at, auto_prefix_streams, scope } = request;
    grant.require(Operation::IssueAccessToken, grant.scope.tokens.contains(&id))?;
    // The round trip normalises the scope: it deduplicates operations and fills in each group.
    let scope = s2_common::access::AccessTokenScope::try_from(scope)?.into();
    let issued = Issued {
        scope,
        auto_prefix_streams: auto_prefix_streams.unwrap_or(false),
        expiry_subsec_ns: expires_at.map_or(0, |at| at.nanosecond()),
    };
    let (wanted, own) = (Scope::of_issued(&issued), grant.caller.token());
    if issued.auto_prefix_streams && !matches!(issued.scope.streams, Some(ResourceSet::Prefix(_))) {
        return Err(S2Error::invalid(
            "Auto prefixing is only allowed for streams with prefix matching",
        ));
    }
    if wanted.is_empty() {
        return Err(S2Error::invalid("Access token permissions cannot be empty"));
    }
    let asked_ms =
        expires_at.map(|at| u64::try_from(at.unix_timestamp_nanos() / 1_000_000).unwrap_or(0));
    if asked_ms.is_some_and(|asked_ms| asked_ms <= now_ms()) {
        return Err(S2Error::invalid("expires_at has passed"));
    }
    let own_ms = own.and_then(|own| own.expires_ms);
    if !grant.scope.includes(&wanted)
        || asked_ms.zip(own_ms).is_some_and(|(asked, own)| asked > own)
    {
        let why = "a token cannot issue one that permits more, or lives longer";
        return Err(S2Error::new(ErrorCode::PermissionDenied, why));
    }
    Ok(Token {
        name: id.to_string(),
        expires_ms: asked_ms.or(own_ms),
        quota: own.map(|own| own.quota).unwrap_or_default(),
        s2_scope: Some(serde_json::json!(issued).to_string()),
        ..Token::default()
    })
}

pub(super) async fn issue(
    grant: Grant,
    JsonBody(request): JsonBody<IssueAccessTokenRequest>,
) -> S2Result<(StatusCode, Json<IssueAccessTokenResponse>)> {
    let (client, token) = (client(&grant).await?, token_for(&grant, request)?);
    grant.audit(Operation::IssueAccessToken, &token.name).await?;
    let access_token = client.create_token(&token).await?.expose().to_owned();
    Ok((StatusCode::CREATED, Json(IssueAccessTokenResponse { access_token })))
}

pub(super) async fn list(grant: Grant, uri: Uri) -> S2Result<Json<ListAccessTokensResponse>> {
    let ListAccessTokensRequest { prefix, start_after, limit } = query(&uri)?;
    grant.require(Operation::ListAccessTokens, true)?;
    let (prefix, after) = (prefix.unwrap_or_default(), start_after.unwrap_or_default());
    let tokens = client(&grant).await?.list_tokens().await?;
    let listed = tokens.iter().filter(|Token { name, .. }| {
        name.starts_with(&*prefix) && **name > *after && grant.scope.tokens.contains(name)
    });
    let (access_tokens, has_more) = page(listed.filter_map(info), limit);
    Ok(Json(ListAccessTokensResponse { access_tokens, has_more }))
}

pub(super) async fn revoke(grant: Grant, Named(id): Named<AccessTokenId>) -> S2Result<StatusCode> {
    grant.require(Operation::RevokeAccessToken, grant.scope.tokens.contains(&id))?;
    let client = client(&grant).await?;
    let is_it = |token: &Token| token.name == *id && token.s2_scope.is_some();
    if !client.list_tokens().await?.iter().any(is_it) {
        return Err(S2Error::new(ErrorCode::AccessTokenNotFound, "there is no such token"));
    }
    grant.audit(Operation::RevokeAccessToken, &id).await?;
    crate::common::abandoned::set_begun(true);
    client.revoke_token(&id).await?;
    Ok(StatusCode::NO_CONTENT)
}
