//! Randomness from the operating system, for ids that must never repeat. `cli` draws it and passes
//! it on as an argument.

use std::io;

use rustix::rand::{GetRandomFlags, getrandom};

/// 128 random bits, never 0. Early in the start of a host it waits until the system has gathered
/// entropy.
///
/// # Errors
/// When the system call fails.
pub fn random_u128() -> io::Result<u128> {
    loop {
        let mut bytes = [0; 16];
        // Up to 256 bytes come whole or not at all.
        let drawn = getrandom(&mut bytes, GetRandomFlags::empty())?;
        let number = u128::from_le_bytes(bytes);
        if drawn == bytes.len() && number != 0 {
            return Ok(number);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn draws_differ() {
        assert_ne!(random_u128().unwrap(), random_u128().unwrap());
    }
}
