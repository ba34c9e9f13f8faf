//! A consumer group's members, with their sessions, pending requests and supported assignors.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use loggos_gateway_common::kafka::groups::find_member;

use super::messages::{Handle, Identity, Profile};
use super::step::Step;
use crate::error::Code;
use crate::wire::Reader;

/// The time since a member's last heartbeat, its *silence*, is stored in steps of this size.
const SILENCE_STEP: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
pub(super) struct Member {
    pub profile: Profile,
    pub assignment: Bytes,
    pub heard_at: Duration,
    /// The time without a heartbeat as last written to the log. The next coordinator deducts it
    /// from the session timeout.
    pub stored_silence: Duration,
    /// The member's pending JoinGroup or SyncGroup request, if any.
    pub waiting: Option<Handle>,
}

impl AsRef<Profile> for Member {
    fn as_ref(&self) -> &Profile {
        &self.profile
    }
}

impl Member {
    /// Whether the session has timed out. A member with a pending request never expires, because it
    /// cannot send heartbeats while it waits.
    pub(super) fn is_expired(&self, now: Duration) -> bool {
        self.waiting.is_none() && now >= self.heard_at + self.profile.session_timeout
    }

    /// Updates and returns `stored_silence` if it has shrunk, or grown by [`SILENCE_STEP`]. It
    /// counts as zero once this coordinator has heard from the member, so regular heartbeats write
    /// no records.
    pub(super) fn update_silence(
        &mut self,
        now: Duration,
        resumed_at: Duration,
    ) -> Option<Duration> {
        let is_unheard = self.waiting.is_none() && self.heard_at <= resumed_at;
        let silence = if is_unheard { now - self.heard_at } else { Duration::ZERO };
        if (self.stored_silence..self.stored_silence + SILENCE_STEP).contains(&silence) {
            return None;
        }
        self.stored_silence = silence;
        Some(silence)
    }

    /// Makes `handle` the member's pending request. Rejects any earlier one, which the client has
    /// abandoned.
    pub(super) fn wait(&mut self, handle: Handle, step: &mut Step) {
        step.reject(self.waiting.replace(handle), Code::RebalanceInProgress);
    }

    /// Takes the waiting request in order to answer it, and restarts the session.
    pub(super) fn wake(&mut self, now: Duration) -> Option<Handle> {
        self.waiting.take().inspect(|_| self.heard_at = now)
    }
}

#[derive(Debug, Default)]
pub(super) struct Members {
    pub by_id: BTreeMap<String, Member>,
}

impl Members {
    pub(super) fn profiles(&self) -> impl Iterator<Item = &Profile> {
        self.by_id.values().map(|member| &member.profile)
    }

    pub(super) fn ids_where(&self, is_wanted: impl Fn(&Member) -> bool) -> Vec<String> {
        self.by_id
            .iter()
            .filter(|(_, member)| is_wanted(member))
            .map(|(id, _)| id.clone())
            .collect()
    }

    /// Finds a static member by its instance id, and any other by its member id.
    pub(super) fn find(&self, identity: &Identity) -> Option<&Profile> {
        find_member(&self.by_id, identity)
    }

    /// Returns the id of the member that LeaveGroup names. Admin clients identify a static member
    /// by its instance id, and leave the member id empty.
    pub(super) fn find_leaver(&self, identity: &Identity) -> Result<String, Code> {
        let id = &self.find(identity).ok_or(Code::UnknownMemberId)?.identity.member;
        let is_meant = identity.member.is_empty() || identity.member == *id;
        is_meant.then(|| id.clone()).ok_or(Code::FencedInstanceId)
    }

    /// Returns the member, unless it is unknown or a newer process has taken its instance id.
    pub(super) fn verify(&mut self, identity: &Identity) -> Result<&mut Member, Code> {
        if self.find(identity).ok_or(Code::UnknownMemberId)?.identity.member != identity.member {
            return Err(Code::FencedInstanceId);
        }
        self.by_id.get_mut(&identity.member).ok_or(Code::UnknownMemberId)
    }

    /// The assignors of `profile` that every other member supports too.
    pub(super) fn shared_protocols<'a>(&self, profile: &'a Profile) -> Vec<&'a str> {
        let own = self.find(&profile.identity).map(|own| &own.identity);
        let others = || self.profiles().filter(|other| Some(&other.identity) != own);
        let names = profile.protocols.iter().map(|(name, _)| name.as_str());
        names.filter(|name| others().all(|other| other.subscription(name).is_some())).collect()
    }

    /// Returns the assignor with the most votes. Each member votes for its favourite among the
    /// assignors that all members support.
    pub(super) fn elect_protocol(&self) -> Option<&str> {
        let shared = self.shared_protocols(self.profiles().next()?);
        let mut votes = BTreeMap::<&str, usize>::new();
        for profile in self.profiles() {
            let mut names = profile.protocols.iter().map(|(name, _)| name.as_str());
            *votes.entry(names.find(|name| shared.contains(name))?).or_default() += 1;
        }
        votes.into_iter().max_by_key(|(_, votes)| *votes).map(|(name, _)| name)
    }

    pub(super) fn rebalance_timeout(&self) -> Duration {
        self.profiles().map(|profile| profile.rebalance_timeout).max().unwrap_or_default()
    }

    /// The topics that consumers subscribe to, or `None` if a subscription is unreadable. Every
    /// version of a subscription begins with the version and the topics.
    pub(super) fn subscribed_topics(&self) -> Option<BTreeSet<String>> {
        let mut topics = BTreeSet::new();
        for (_, subscription) in self.profiles().flat_map(|profile| &profile.protocols) {
            let mut input = Reader::new(subscription.clone(), 0, false);
            topics.extend(input.i16().and_then(|_| input.array(Reader::string)).ok()?);
        }
        Some(topics)
    }

    pub(super) fn bytes(&self) -> usize {
        self.by_id.values().map(|member| member.profile.bytes() + member.assignment.len()).sum()
    }
}
