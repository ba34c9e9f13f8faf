//! Saves access tokens with the hashes of their secrets. Clients keep their secrets after a
//! restore.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use loggos_client::{Client, ClientError, ErrorCode, StoredToken};
use serde::{Deserialize, Serialize};

/// An access token in a point: its encoding, in base64.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub(crate) struct SavedToken(pub StoredToken);

impl From<SavedToken> for String {
    fn from(SavedToken(stored): SavedToken) -> String {
        STANDARD.encode(stored.encode())
    }
}

impl TryFrom<String> for SavedToken {
    type Error = &'static str;

    fn try_from(text: String) -> Result<SavedToken, &'static str> {
        let stored = STANDARD.decode(text).ok().and_then(|bytes| StoredToken::decode(&bytes));
        stored.map(SavedToken).ok_or("it is not an access token")
    }
}

/// The cluster's access tokens. `None`: the client may not read them, or the nodes are too old.
pub(crate) async fn save_tokens(client: &Client) -> Result<Option<Vec<SavedToken>>, ClientError> {
    match client.export_tokens().await {
        Ok(tokens) => Ok(Some(tokens.into_iter().map(SavedToken).collect())),
        Err(ClientError::Server { code: ErrorCode::Denied | ErrorCode::Unsupported, .. }) => {
            Ok(None)
        }
        Err(error) => Err(error),
    }
}
