//! How a request of either group protocol identifies its sender.

use loggos_gateway_common::kafka::groups::Identity;

/// The sender of a request, and the generation that it believes to be current.
#[derive(Clone, Debug, Default)]
pub struct Claim {
    /// The generation number, or the member's epoch in the consumer protocol. Negative for a client
    /// that commits offsets without being a member.
    pub generation: i32,
    /// The sender's member id and instance id. Empty for a non-member.
    pub identity: Identity,
}
