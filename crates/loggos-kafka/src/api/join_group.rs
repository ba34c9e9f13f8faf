//! JoinGroup: waits for a consumer group's next generation.

use std::time::Duration;

use super::call::Call;
use super::group_requests::{read_identity, shard};
use crate::caller::Caller;
use crate::error::Code;
use crate::groups::{Header, Join, Joined, Profile, Shard};
use crate::wire::{Decoded, Reader, Writer};

pub(super) struct JoinGroup {
    group: String,
    join: Join,
}

fn read_timeout(input: &mut Reader) -> Decoded<Option<Duration>> {
    Ok(input.i32()?.try_into().ok().map(Duration::from_millis))
}

/// Rewrites `joined` to show a restarted static member that it is still the consumer group's
/// leader. Returns whether `joined` was changed.
///
/// The coordinator's reply hides the leadership so that the member computes no new assignment, but
/// then no member watches the topics for new partitions. Newer clients can lead and still skip the
/// assignment (KIP-814).
async fn reinstate_leader(shard: &Shard, group: &str, joined: &mut Joined) -> Result<bool, Code> {
    let Joined::Generation { header, member, members } = joined else { return Ok(false) };
    if header.leader == *member {
        return Ok(false);
    }
    let current = shard.describe(group).await?;
    if current.header.leader != *member || current.header.generation != header.generation {
        return Ok(false);
    }
    header.leader.clone_from(member);
    members.extend(current.members.into_iter().map(|(profile, _)| {
        let subscription = profile.subscription(&header.protocol).cloned().unwrap_or_default();
        (profile.identity, subscription)
    }));
    Ok(true)
}

impl Call for JoinGroup {
    fn decode(input: &mut Reader) -> Decoded<Self> {
        let (group, session_timeout) = (input.string()?, read_timeout(input)?.unwrap_or_default());
        let rebalance_timeout = input.since(1, read_timeout)?.flatten().unwrap_or(session_timeout);
        let (identity, protocol_type) = (read_identity(input, 5)?, input.string()?);
        let protocols = input.structs(|input| Ok((input.string()?, input.owned_bytes()?)))?;
        let profile = Profile {
            identity,
            session_timeout,
            rebalance_timeout,
            protocols,
            ..Profile::default()
        };
        Ok(Self {
            group,
            join: Join { profile, protocol_type, accepts_id_first: input.version >= 4 },
        })
    }

    async fn serve(self, caller: &Caller, out: &mut Writer) {
        let JoinGroup { group, mut join } = self;
        join.profile.client_id.clone_from(&caller.client_id);
        join.profile.host = caller.host.to_string();
        let stated_id = join.profile.identity.member.clone();
        let may_be_reinstated =
            out.version >= 9 && stated_id.is_empty() && join.profile.identity.instance.is_some();
        let mut skips_assignment = false;
        let joined = async {
            let shard = shard(caller, &group)?;
            let mut joined = shard.join(&group, join).await?;
            skips_assignment =
                may_be_reinstated && reinstate_leader(shard, &group, &mut joined).await?;
            Ok(joined)
        };
        let none = Header { generation: -1, ..Header::default() };
        let (code, header, member, members) = match joined.await {
            Ok(Joined::Generation { header, member, members }) => {
                (Code::None, header, member, members)
            }
            Ok(Joined::MemberIdRequired(id)) => (Code::MemberIdRequired, none, id, Vec::new()),
            Err(code) => (code, none, stated_id, Vec::new()),
        };
        out.since(2, Writer::throttle_time);
        out.i16(code);
        out.i32(header.generation);
        let should_lead = code == Code::None || out.version < 7;
        out.since(7, |out| out.nullable_string(should_lead.then_some(&header.protocol_type)));
        out.nullable_string(should_lead.then_some(&header.protocol));
        out.string(&header.leader);
        out.since(9, |out| out.bool(skips_assignment));
        out.string(&member);
        out.structs(members, |out, (identity, subscription)| {
            out.string(&identity.member);
            out.since(5, |out| out.nullable_string(identity.instance.as_deref()));
            out.shared_bytes(subscription);
        });
    }
}
