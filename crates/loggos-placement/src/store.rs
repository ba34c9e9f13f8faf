//! The map in the control group. Each version is one record of that group's log, appended on the
//! condition that its predecessor is still the last.

use loggos_client::{
    AppendError, AppendOptions, Client, ClientError, ErrorCode, GroupId, Position, ReadLevel,
    ReadOptions,
};
use loggos_protocol::placement::{
    ClusterMap, GroupState, NodeReport, PlacementReply, PlacementRequest,
};

/// The log keeps at least this many versions, and at most twice as many.
const VERSIONS_KEPT: u64 = 64;
/// How often an update is tried while others keep changing the map.
const ATTEMPTS_MAX: usize = 64;

pub(crate) fn refused(text: impl Into<String>) -> ClientError {
    ClientError::Server { code: ErrorCode::BadRequest, text: text.into() }
}

/// The members of a group, as confirmed by its leader during this call.
///
/// # Errors
/// When the group has no leader.
pub async fn describe(client: &Client, group: GroupId) -> Result<GroupState, ClientError> {
    let unpack = |reply| if let PlacementReply::Group(state) = reply { Some(state) } else { None };
    client.of_group(group).ask_placement(PlacementRequest::Describe, unpack).await
}

#[derive(Clone, Debug)]
pub struct MapStore {
    /// A client of the control group.
    pub(crate) control: Client,
}

impl MapStore {
    /// `known` is any version of the map.
    pub fn new(client: &Client, known: &ClusterMap) -> MapStore {
        MapStore { control: client.of_group(known.control_group()) }
    }

    /// # Errors
    /// When placement is off.
    pub async fn open(client: &Client) -> Result<MapStore, ClientError> {
        let off = || refused("placement is off: turn it on with `loggos cluster set --replicas 3`");
        Ok(MapStore::new(client, &client.cluster_map().await?.ok_or_else(off)?))
    }

    /// The newest map.
    ///
    /// # Errors
    /// When the control group has no leader, or the client lacks the root token.
    pub async fn read(&self) -> Result<ClusterMap, ClientError> {
        let bad = |why| ClientError::BadAnswer { target: "the control group".to_owned(), why };
        let Some(last) = self.control.tail(ReadLevel::ReadIndex).await?.0.checked_sub(1) else {
            let first = self.control.cluster_map_after(None).await?;
            return first.ok_or_else(|| bad("it has no map".to_owned()));
        };
        let batch = self.control.read(Position(last), ReadOptions::default()).await?;
        let bytes = batch.iter().last().map(|record| record.bytes).unwrap_or_default();
        serde_json::from_slice(&bytes).map_err(|error| bad(format!("its map: {error}")))
    }

    /// The nodes' last reports, each with its age in milliseconds.
    pub(crate) async fn reports(&self) -> Result<Vec<(NodeReport, u64)>, ClientError> {
        let unpack =
            |reply| if let PlacementReply::Reports(all) = reply { Some(all) } else { None };
        self.control.ask_placement(PlacementRequest::Reports, unpack).await
    }

    /// Stores a changed map as the next version. Returns `false` if another change came first.
    pub(crate) async fn write(&self, map: &mut ClusterMap) -> Result<bool, ClientError> {
        let options = AppendOptions { if_tail: Some(Position(map.version)), fence: None };
        map.version += 1;
        let record = serde_json::to_vec(map).expect("it has only numbers and strings");
        match self.control.append_if(options, &[record]).await {
            Ok(_) => {}
            Err(AppendError::TailMoved { .. }) => return Ok(false),
            Err(AppendError::Unavailable(error)) => return Err(error),
            Err(AppendError::Rejected { code, text }) => {
                return Err(ClientError::Server { code, text });
            }
            Err(error) => return Err(ClientError::OutcomeUnknown { why: error.to_string() }),
        }
        if map.version.is_multiple_of(VERSIONS_KEPT) {
            // If this fails, the next trim makes up for it.
            drop(self.control.trim_unchecked(Position(map.version - VERSIONS_KEPT), None).await);
        }
        Ok(true)
    }

    /// Applies `change` to the newest map atomically, and returns the resulting map.
    ///
    /// # Errors
    /// The text that `change` refuses with, in which case nothing has changed, or a client's error.
    pub async fn update(
        &self,
        mut change: impl FnMut(&mut ClusterMap) -> Result<(), String>,
    ) -> Result<ClusterMap, ClientError> {
        for _ in 0..ATTEMPTS_MAX {
            let before = self.read().await?;
            let mut map = before.clone();
            change(&mut map).map_err(refused)?;
            if map == before || self.write(&mut map).await? {
                return Ok(map);
            }
        }
        Err(ClientError::Unavailable { why: "the map keeps changing".to_owned() })
    }
}
