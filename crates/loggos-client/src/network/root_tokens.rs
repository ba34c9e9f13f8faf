//! The root tokens of a node, for its own clients.
//!
//! During a rotation, some members know only the old token, and later some know only the new one.
//! One token always works everywhere, so the clients keep to a token until a member rejects it.

use std::sync::atomic::{AtomicUsize, Ordering};

use loggos_protocol::Secret;

/// The tokens, and which of them a member has accepted last.
#[derive(Debug)]
pub struct RootTokens {
    tokens: Vec<Secret>,
    current: AtomicUsize,
}

impl RootTokens {
    /// Starts with the first token.
    pub fn new(tokens: Vec<Secret>) -> RootTokens {
        RootTokens { tokens, current: AtomicUsize::new(0) }
    }

    /// The secrets to try in place of `secret`, each with its index, starting with the current one.
    /// There are none unless `secret` is a root token, or is vouched for by one.
    pub(crate) fn candidates(&self, secret: &Secret) -> Vec<(usize, Secret)> {
        let voucher = secret.voucher();
        if !self.tokens.contains(voucher.as_ref().unwrap_or(secret)) {
            return Vec::new();
        }
        let replace =
            |root: &Secret| if voucher.is_some() { secret.vouched_by(root) } else { root.clone() };
        let mut candidates = Vec::from_iter(self.tokens.iter().map(replace).enumerate());
        candidates.rotate_left(self.current.load(Ordering::Relaxed));
        candidates
    }

    pub(crate) fn on_accepted(&self, index: usize) {
        self.current.store(index, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_root_token_is_replaced() {
        let [old, new, user] = ["old", "new", "user"].map(|text| Secret::new(text).unwrap());
        let tokens = RootTokens::new(vec![old.clone(), new.clone()]);
        let subject = Secret::of_certificate("CN=app").unwrap();
        assert_eq!(tokens.candidates(&user), []);
        assert_eq!(tokens.candidates(&subject.vouched_by(&user)), []);
        tokens.on_accepted(1);
        assert_eq!(tokens.candidates(&old), [(1, new.clone()), (0, old.clone())]);
        assert_eq!(tokens.candidates(&subject.vouched_by(&old))[0].1, subject.vouched_by(&new));
    }
}
