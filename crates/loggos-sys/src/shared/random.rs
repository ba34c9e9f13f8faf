//! Randomness from the operating system, for ids that must never repeat. `cli` draws it and passes
//! it on as an argument.

use std::io;

use rustix::rand::{GetRandomFlags, getrandom};

/// Returns 128 random bits, never all zero. Early in boot, this blocks until the kernel has enough
/// entropy.
///
/// # Errors
/// When the system call fails.
pub fn random_u128() -> io::Result<u128> {
    loop {
        let mut bytes = [0; 16];
        // `getrandom` never returns a partial result for up to 256 bytes.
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
