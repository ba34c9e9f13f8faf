//! Little-endian numbers at fixed offsets, as used by all of the log's formats. Pure; the caller
//! has checked that they are in bounds.

use loggos_base::Slot;

pub(crate) fn put_u16(out: &mut [u8], at: usize, value: u16) {
    out[at..at + 2].copy_from_slice(&value.to_le_bytes());
}

pub(crate) fn put_u32(out: &mut [u8], at: usize, value: u32) {
    out[at..at + 4].copy_from_slice(&value.to_le_bytes());
}

pub(crate) fn put_u64(out: &mut [u8], at: usize, value: u64) {
    out[at..at + 8].copy_from_slice(&value.to_le_bytes());
}

pub(crate) fn get_u16(bytes: &[u8], at: usize) -> u16 {
    u16::from_le_bytes(bytes[at..at + 2].try_into().expect("two bytes"))
}

pub(crate) fn get_u32(bytes: &[u8], at: usize) -> u32 {
    u32::from_le_bytes(bytes[at..at + 4].try_into().expect("four bytes"))
}

/// Reads a slot, or a watermark over slots.
pub(crate) fn get_slot(bytes: &[u8], at: usize) -> Result<Slot, String> {
    let slot = Slot(get_u64(bytes, at));
    if slot > Slot::MAX {
        return Err(format!("slot {slot} is over the limit"));
    }
    Ok(slot)
}

pub(crate) fn get_u64(bytes: &[u8], at: usize) -> u64 {
    u64::from_le_bytes(bytes[at..at + 8].try_into().expect("eight bytes"))
}
