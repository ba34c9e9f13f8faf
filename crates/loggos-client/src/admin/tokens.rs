//! Creates, changes, revokes and lists access tokens.

use std::collections::BTreeMap;

use loggos_protocol::mail::MailRequest;
use loggos_protocol::placement::{self, PlacementReply};
use loggos_protocol::token_records::{EditCommand, TokenEdit, TokenRecord};
use loggos_protocol::{AccessRequest, ErrorCode, GroupId, Rule, Secret, StoredToken, Token};

use crate::admin::operator::after_effect;
use crate::client::{Client, bad_answer};
use crate::error::ClientError;
use crate::network::session::{Operation, Reply};

/// # For operators: access tokens
///
/// These calls require a token that permits [`crate::Action::Admin`].
///
/// Each group keeps its own copy of the tokens, so that it can authorise commands in its own log
/// order. These calls update one home at a time, and group 0 updates the added groups.
impl Client {
    /// Creates an access token and returns its secret. The cluster stores only the secret's hash.
    ///
    /// Creating the first token raises the cluster's feature level to [`Token::FEATURE_LEVEL`].
    /// This requires every member to be reachable, and nodes of version 0.2.0 can no longer be
    /// members.
    ///
    /// # Errors
    /// [`ErrorCode::TokenExists`] when the name is taken. After [`ClientError::OutcomeUnknown`] a
    /// token may exist whose secret nobody has: revoke it.
    pub async fn create_token(&self, token: &Token) -> Result<Secret, ClientError> {
        token.validate().map_err(ClientError::Options)?;
        let mut random = [0; 32];
        getrandom::fill(&mut random).map_err(|error| ClientError::Unavailable {
            why: format!("cannot get random bytes from the OS: {error}"),
        })?;
        let secret = Secret::of_random(random);
        self.store_token(token, &secret).await.map(|()| secret)
    }

    /// Creates an access token without a secret. It applies to every client that presents no secret
    /// and has a trusted certificate with this subject: its common name, or the name that was given
    /// to `loggos cert client`. Raises the feature level to [`Token::CERTIFICATE_FEATURE_LEVEL`].
    ///
    /// # Errors
    /// [`ErrorCode::TokenExists`] when another token has the name or the subject. The call is safe
    /// to repeat.
    pub async fn create_certificate_token(
        &self,
        token: &Token,
        subject: &str,
    ) -> Result<(), ClientError> {
        token.validate().map_err(ClientError::Options)?;
        let secret = Secret::of_certificate(subject).map_err(ClientError::Options)?;
        self.require_feature_level("a certificate's token", Token::CERTIFICATE_FEATURE_LEVEL)
            .await?;
        self.store_token(token, &secret).await
    }

    /// Returns the valid access token that is bound to a certificate's subject. The check needs no
    /// quorum and may be stale.
    ///
    /// # Errors
    /// [`ClientError`]
    pub async fn certificate_token(&self, subject: &str) -> Result<Option<Token>, ClientError> {
        let secret = Secret::of_certificate(subject).map_err(ClientError::Options)?;
        // An older node has no such tokens, and would close the connection.
        if self.of_group(GroupId(0)).status().await?.feature_level_max
            < Token::CERTIFICATE_FEATURE_LEVEL
        {
            return Ok(None);
        }
        self.check_token(&secret, false).await
    }

    async fn store_token(&self, token: &Token, secret: &Secret) -> Result<(), ClientError> {
        if token.rules().next().is_some() {
            self.require_feature_level("a token with rules", Rule::FEATURE_LEVEL).await?;
        }
        let create = AccessRequest::Create(token.clone(), secret.clone());
        for group in 0..self.group_count().await? {
            let client = self.of_group(GroupId(group));
            let created = match client.store_token_in_group(&create).await {
                Err(ClientError::Server { code: ErrorCode::Unsupported, .. }) => {
                    match self.raise_feature_level(Token::FEATURE_LEVEL).await {
                        Ok(()) => client.store_token_in_group(&create).await,
                        failed => failed,
                    }
                }
                created => created,
            };
            created.map_err(|error| after_effect(group, error))?;
        }
        Ok(())
    }

    /// Where the feature level allows, the creation is conditional, so that a delayed copy of the
    /// request cannot undo a later revocation.
    async fn store_token_in_group(&self, create: &AccessRequest) -> Result<(), ClientError> {
        if self.known_map().is_none()
            && self.status().await?.feature_level < placement::FEATURE_LEVEL
        {
            return self.ask_done(&Operation::Access(create.clone())).await;
        }
        let mut seen = 0;
        // After the first round, this repeats only if another token was both created and revoked
        // during the request.
        while let Some(PlacementReply::LastToken(last)) =
            self.ask_mail(MailRequest::CreateToken(seen, Box::new(create.clone()))).await?
        {
            seen = last;
        }
        Ok(())
    }

    /// Adds [rules](Rule), such as `read:orders/*`, or plain patterns to an access token. Its
    /// holders keep their secret. Raises the feature level to [`Rule::FEATURE_LEVEL`].
    ///
    /// # Errors
    /// [`ErrorCode::NoSuchToken`], or [`ErrorCode::TooLarge`] if the token has no room. The call is
    /// safe to repeat.
    pub async fn grant(&self, name: &str, entries: &[String]) -> Result<(), ClientError> {
        self.edit_token(TokenEdit {
            name: name.to_owned(),
            is_grant: true,
            entries: entries.into(),
        })
        .await
    }

    /// Removes these entries from the [`Token::logs`] of an access token, and ignores any that it
    /// does not have. Once this returns, they permit as little as a revoked token does.
    ///
    /// # Errors
    /// [`ErrorCode::NoSuchToken`]. The call is safe to repeat.
    pub async fn withdraw(&self, name: &str, entries: &[String]) -> Result<(), ClientError> {
        self.edit_token(TokenEdit {
            name: name.to_owned(),
            is_grant: false,
            entries: entries.into(),
        })
        .await
    }

    async fn edit_token(&self, edit: TokenEdit) -> Result<(), ClientError> {
        edit.validate().map_err(ClientError::Options)?;
        // Asking all groups for their level would let one that is down delay a withdrawal.
        if edit.is_grant
            || self.of_group(GroupId(0)).status().await?.feature_level < Rule::FEATURE_LEVEL
        {
            self.require_feature_level("changing a token", Rule::FEATURE_LEVEL).await?;
        }
        let mut result = Ok(());
        for group in 0..self.group_count().await? {
            match self.of_group(GroupId(group)).edit_token_in_group(&edit).await {
                Err(error @ ClientError::Server { .. }) if group == 0 => return Err(error),
                edited => result = result.and(edited.map_err(|error| after_effect(group, error))),
            }
        }
        result
    }

    async fn edit_token_in_group(&self, edit: &TokenEdit) -> Result<(), ClientError> {
        let mut seen = 0;
        while let Some(PlacementReply::LastToken(last)) =
            self.ask_mail(MailRequest::EditToken(EditCommand { seen, edit: edit.clone() })).await?
        {
            seen = last;
        }
        Ok(())
    }

    /// Revokes an access token. Once this returns, no command that uses the token takes effect, and
    /// its holders receive no records appended later. Returns whether the token existed. The result
    /// can also be `false` if a reply was lost and the retry found the token already revoked. The
    /// call is safe to repeat.
    ///
    /// # Errors
    /// [`ClientError`]
    pub async fn revoke_token(&self, name: &str) -> Result<bool, ClientError> {
        let revoke = Operation::Access(AccessRequest::Revoke(name.to_owned()));
        let mut was_there = false;
        // Gateways check tokens against group 0, so revoke the token there first.
        for group in 0..self.group_count().await? {
            match self.of_group(GroupId(group)).ask_done(&revoke).await {
                Ok(()) => was_there = true,
                Err(ClientError::Server { code: ErrorCode::NoSuchToken, .. }) => {}
                Err(error) => return Err(after_effect(group, error)),
            }
        }
        Ok(was_there)
    }

    /// Lists the access tokens of all groups, including expired ones, sorted by name. After an
    /// interrupted change, a token is listed with every rule that any group has for it.
    ///
    /// # Errors
    /// [`ClientError`]
    pub async fn list_tokens(&self) -> Result<Vec<Token>, ClientError> {
        let mut all = BTreeMap::<String, Token>::new();
        for group in (0..self.group_count().await?).map(GroupId) {
            let mut after = String::new();
            loop {
                let page = self.of_group(group).ask_tokens(AccessRequest::List(after)).await?;
                let Some(last) = page.last() else { break };
                after = last.name.clone();
                for token in page {
                    let known = all.entry(token.name.clone()).or_insert_with(|| token.clone());
                    for entry in token.logs {
                        if !known.logs.contains(&entry) {
                            known.logs.push(entry);
                        }
                    }
                }
            }
        }
        Ok(all.into_values().collect())
    }

    /// All access tokens with the hashes of their secrets, by name, for a backup.
    ///
    /// # Errors
    /// [`ErrorCode::Denied`] without the permission `admin`; [`ErrorCode::Unsupported`] when the
    /// node is too old.
    pub async fn export_tokens(&self) -> Result<Vec<StoredToken>, ClientError> {
        // Group 0 is the most up to date, because tokens are created and revoked there first.
        let (client, mut all) = (self.of_group(GroupId(0)), Vec::<StoredToken>::new());
        client.require_level_2("export access tokens").await?;
        loop {
            let after = all.last().map(|last| last.token.name.clone()).unwrap_or_default();
            match client.ask(&Operation::Access(AccessRequest::Export(after))).await? {
                (Reply::StoredTokens(page), _) if page.is_empty() => return Ok(all),
                (Reply::StoredTokens(page), _) => all.extend(page),
                (other, target) => return Err(bad_answer(target, &other)),
            }
        }
    }

    /// The access token with this name, with its hash and its SCRAM verifiers. Returns `None` if
    /// the node is too old to have any verifiers.
    #[doc(hidden)]
    pub async fn token_record(&self, name: &str) -> Result<Option<TokenRecord>, ClientError> {
        let client = self.of_group(GroupId(0));
        if client.status().await?.feature_level_max < Rule::FEATURE_LEVEL {
            return Ok(None);
        }
        match client.ask_mail(MailRequest::FindToken(name.to_owned())).await {
            Ok(Some(PlacementReply::Token(record))) => Ok(TokenRecord::decode(&record)),
            // During an upgrade, the leader may be older than the node that gave its status.
            Ok(_) | Err(ClientError::Server { code: ErrorCode::Unsupported, .. }) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Returns the access token for a secret, if it is valid. Intended for gateways. Unless
    /// `is_linearizable` is set, the check needs no quorum and may be stale.
    ///
    /// # Errors
    /// [`ClientError`]
    pub async fn check_token(
        &self,
        secret: &Secret,
        is_linearizable: bool,
    ) -> Result<Option<Token>, ClientError> {
        let check = AccessRequest::Check { secret: secret.clone(), is_linearizable };
        Ok(self.of_group(GroupId(0)).ask_tokens(check).await?.pop())
    }

    /// Records in the audit log that the holder of the token `by` requested `action` on `subject`.
    /// Intended for gateways, which perform the action with their own token.
    ///
    /// # Errors
    /// [`ClientError`]
    pub async fn audit(&self, by: &str, action: &str, subject: &str) -> Result<(), ClientError> {
        let [by, action, subject] = [by, action, subject].map(str::to_owned);
        match self.ask(&Operation::Access(AccessRequest::Note { by, action, subject })).await? {
            (Reply::Appended { .. }, _) => Ok(()),
            (other, target) => Err(bad_answer(target, &other)),
        }
    }

    async fn ask_tokens(&self, request: AccessRequest) -> Result<Vec<Token>, ClientError> {
        match self.ask(&Operation::Access(request)).await? {
            (Reply::Tokens(tokens), _) => Ok(tokens),
            (other, target) => Err(bad_answer(target, &other)),
        }
    }
}
