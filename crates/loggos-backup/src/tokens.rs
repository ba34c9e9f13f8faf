//! Saves access tokens with the hashes and verifiers of their secrets. Clients keep their secrets
//! after a restore.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use loggos_client::{Client, ClientError, ErrorCode};
use loggos_protocol::token_records::TokenRecord;
use serde::{Deserialize, Serialize};

/// An access token in a point: its encoding, in base64.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub(crate) struct SavedToken(pub TokenRecord);

impl From<SavedToken> for String {
    fn from(SavedToken(record): SavedToken) -> String {
        STANDARD.encode(record.encode())
    }
}

impl TryFrom<String> for SavedToken {
    type Error = &'static str;

    fn try_from(text: String) -> Result<SavedToken, &'static str> {
        let record = STANDARD.decode(text).ok().and_then(|bytes| TokenRecord::decode(&bytes));
        record.map(SavedToken).ok_or("it is not an access token")
    }
}

/// The cluster's access tokens. `None`: the client may not read them, or the nodes are too old.
pub(crate) async fn save_tokens(client: &Client) -> Result<Option<Vec<SavedToken>>, ClientError> {
    let tokens = match client.export_tokens().await {
        Err(ClientError::Server { code: ErrorCode::Denied | ErrorCode::Unsupported, .. }) => {
            return Ok(None);
        }
        exported => exported?,
    };
    let mut saved = Vec::new();
    for stored in tokens {
        let record = client.token_record(&stored.token.name).await?;
        let record = record.filter(|record| record.stored.hash == stored.hash);
        saved.push(SavedToken(record.unwrap_or_else(|| stored.into())));
    }
    Ok(Some(saved))
}

/// The feature level that a cluster needs to store these tokens.
pub(crate) fn feature_level(tokens: &[SavedToken]) -> u16 {
    tokens.iter().map(|SavedToken(record)| record.feature_level()).max().unwrap_or(0)
}
