//! Reads whole key spaces, as they were at a cut or else as they are now.

use std::collections::{BTreeMap, VecDeque};

use loggos_protocol::cut::encode_query;
use loggos_protocol::kv::{Encoded, Query, QueryRequest};

use crate::client::bad_answer;
use crate::kv::{KeyRange, KeyValue, KvError, Outcome, Range, Rejection, Revision, Settings};
use crate::network::session::{Operation, Reply};
use crate::{Client, ClientError, ErrorCode, ReadLevel};

/// The maximum number of concurrent queries.
const WINDOW: usize = 256;

/// The contents of a key space.
#[derive(Clone, Debug)]
pub struct CopiedSpace {
    /// The revision of the keys.
    pub revision: Revision,
    /// The quota, and how much history is kept.
    pub settings: Settings,
    /// All keys, in order.
    pub keys: Vec<KeyValue>,
    /// The time to live of each lease in seconds, by its id.
    pub leases: BTreeMap<u64, u64>,
}

/// Reads the key spaces of one group.
#[derive(Clone, Debug)]
pub struct SpaceReader {
    pub(super) client: Client,
    pub(super) cut: Option<u64>,
}

fn unexpected(outcome: &Outcome) -> KvError {
    ClientError::BadAnswer { target: "a key space".to_owned(), why: format!("{outcome:?}") }.into()
}

impl SpaceReader {
    /// Whether this error from the reader calls for a new cut, or for another read if there is no
    /// cut. A node keeps a cut for one connection, and a key space may drop its history.
    pub fn is_overtaken(&self, error: &KvError) -> bool {
        match error {
            KvError::Client(ClientError::Server { code, .. }) => {
                *code == ErrorCode::BadRequest && self.cut.is_some()
            }
            error => matches!(error, KvError::Rejected(Rejection::Compacted(_))),
        }
    }

    /// The names of the group's key spaces, sorted.
    ///
    /// # Errors
    /// See [`SpaceReader::is_overtaken`]. A node that cannot list them reports a bad request.
    pub async fn names(&self) -> Result<Vec<String>, KvError> {
        let name = |kv: &KeyValue| String::from_utf8_lossy(&kv.key).into_owned();
        match self.query(QueryRequest::list_spaces()).await? {
            (_, Outcome::Range(found, None)) => Ok(found.kvs.iter().map(name).collect()),
            (_, other) => Err(unexpected(&other)),
        }
    }

    /// Reads a key space into memory. Without a cut, the leases are newer than the keys.
    ///
    /// # Errors
    /// See [`SpaceReader::is_overtaken`].
    pub async fn read(&self, name: &str) -> Result<CopiedSpace, KvError> {
        let ask = |query| {
            let (reader, space) = (self.clone(), name.to_owned());
            async move { reader.query(QueryRequest { space, query }).await }
        };
        let settings = match ask(Query::Status).await? {
            (_, Outcome::Status(status)) => status.settings,
            (_, other) => return Err(unexpected(&other)),
        };
        let (mut rest, mut keys) = (Range::new(KeyRange::prefix("")), Vec::new());
        loop {
            let (revision, outcome) = ask(Query::Range(rest.clone())).await?;
            let Outcome::Range(found, next) = outcome else { return Err(unexpected(&outcome)) };
            keys.extend(found.kvs);
            if rest.revision == Revision::NONE {
                rest.revision = revision;
            }
            let Some(next) = next else { break };
            rest.keys.start = next;
        }
        let ids = match ask(Query::Leases).await? {
            (_, Outcome::Leases(ids)) => ids,
            (_, other) => return Err(unexpected(&other)),
        };
        let mut queries = ids.into_iter().map(|id| ask(Query::Lease(id, false)));
        let (mut running, mut leases) = (VecDeque::new(), BTreeMap::new());
        loop {
            running.extend(queries.by_ref().take(WINDOW - running.len()).map(tokio::spawn));
            let Some(oldest) = running.pop_front() else { break };
            match oldest.await.expect("the query does not panic") {
                Ok((_, Outcome::Lease(lease))) => _ = leases.insert(lease.id.0, lease.ttl_s),
                Ok((_, other)) => return Err(unexpected(&other)),
                Err(KvError::Rejected(Rejection::LeaseNotFound)) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(CopiedSpace { revision: rest.revision, settings, keys, leases })
    }

    async fn query(&self, request: QueryRequest) -> Result<(Revision, Outcome), KvError> {
        let mut encoded = Vec::new();
        match self.cut {
            Some(cut) => encoded = encode_query(cut, &request),
            None => request.put(&mut encoded),
        }
        match self.client.ask(&Operation::Keys(Some(ReadLevel::ReadIndex), encoded.into())).await? {
            (Reply::Keys { reply, .. }, _) => match reply.outcome {
                Outcome::Rejected(rejection) => Err(rejection.into()),
                outcome => Ok((reply.revision, outcome)),
            },
            (other, target) => Err(bad_answer(target, &other).into()),
        }
    }
}
