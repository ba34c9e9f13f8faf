//! Reads a text file as editors and shells save it, and refuses one that is too large.

use std::fs::File;
use std::io::Read;
use std::path::Path;

use super::error::CliError;

pub(crate) const UTF8_BOM: &[u8] = b"\xef\xbb\xbf";

pub(crate) fn is_utf16(bytes: &[u8]) -> bool {
    matches!(bytes, [0xff, 0xfe, ..] | [0xfe, 0xff, ..])
}

/// Accepts UTF-8, and UTF-16 with a byte order mark. No error quotes the content.
pub(crate) fn read(path: &Path, bytes_max: u64) -> Result<String, CliError> {
    let failed = |error| CliError::file(path, error);
    let (file, mut bytes) = (File::open(path).map_err(failed)?, Vec::new());
    // A pipe has no size, so the read is limited too.
    if file.metadata().map_err(failed)?.len() > bytes_max
        || file.take(bytes_max + 1).read_to_end(&mut bytes).map_err(failed)? as u64 > bytes_max
    {
        return Err(CliError::file(
            path,
            format!("the file is over the limit of {bytes_max} bytes; is it the right one?"),
        ));
    }
    let text = if is_utf16(&bytes) {
        let unit = if bytes[0] == 0xff { u16::from_le_bytes } else { u16::from_be_bytes };
        let (pairs, rest) = bytes[2..].as_chunks();
        char::decode_utf16(pairs.iter().copied().map(unit))
            .collect::<Result<_, _>>()
            .ok()
            .filter(|_| rest.is_empty())
    } else {
        bytes.drain(..if bytes.starts_with(UTF8_BOM) { UTF8_BOM.len() } else { 0 });
        String::from_utf8(bytes).ok()
    };
    text.ok_or_else(|| CliError::file(path, "the file is not text in UTF-8 or UTF-16"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn it_takes_the_usual_encodings_up_to_its_limit() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let of = |bytes: &[u8]| {
            std::fs::write(&file, bytes).unwrap();
            read(file.path(), 8).map_err(|error| error.message)
        };
        for saved in
            [&b"\xc3\xa9"[..], b"\xef\xbb\xbf\xc3\xa9", b"\xff\xfe\xe9\0", b"\xfe\xff\0\xe9"]
        {
            assert_eq!(of(saved).unwrap(), "é");
        }
        assert!(of(b"\xe9").unwrap_err().contains("UTF-8"));
        assert!(of(b"123456789").unwrap_err().contains("limit of 8 bytes"));
        assert!(read(Path::new("/dev/zero"), 8).is_err());
    }
}
