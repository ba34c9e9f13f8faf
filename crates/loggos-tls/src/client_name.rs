//! The name under which an access token is bound to a client's certificate.
//!
//! Used by [`crate::Session`]. Guarantee: the certificates of members, of authorities and of other
//! clusters have no such name, so a member's connections never act with a client's token.

use rustls::pki_types::CertificateDer;
use webpki::EndEntityCert;
use yasna::BERReader;
use yasna::tags::{TAG_IA5STRING, TAG_PRINTABLESTRING, TAG_UTF8STRING};

use crate::subject::{Role, Subject};

/// The object identifier of the attribute `CN`.
const COMMON_NAME: [u64; 4] = [2, 5, 4, 3];

/// The certificate's common name, without the `client ` prefix that `loggos cert client` adds.
pub(crate) fn client_name(certificate: &CertificateDer<'_>, cluster: &str) -> Option<String> {
    let common = common_name(EndEntityCert::try_from(certificate).ok()?.subject())?;
    match Subject::of(certificate) {
        None => Some(common),
        Some(Subject { cluster: named, role: Role::Client(name) }) if named == cluster => {
            Some(if common.strip_prefix("client ") == Some(&name) { name } else { common })
        }
        Some(_) => None,
    }
}

/// The common name in the contents of a distinguished name, if there is exactly one.
fn common_name(contents: &[u8]) -> Option<String> {
    let encoded =
        yasna::construct_der(|out| out.write_sequence(|out| out.next().write_der(contents)));
    let attribute = |reader: BERReader<'_, '_>| {
        reader.read_sequence(|pair| Ok((pair.next().read_oid()?, pair.next().read_tagged_der()?)))
    };
    let sets = yasna::parse_ber(&encoded, |name| {
        name.collect_sequence_of(|set| set.collect_set_of(attribute))
    });
    let attributes = sets.ok()?.into_iter().flatten();
    let mut names = attributes.filter(|(kind, _)| *kind.components() == COMMON_NAME);
    let (_, name) = names.next().filter(|_| names.next().is_none())?;
    let is_utf8 = [TAG_UTF8STRING, TAG_PRINTABLESTRING, TAG_IA5STRING].contains(&name.tag());
    String::from_utf8(name.value().to_vec()).ok().filter(|_| is_utf8)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_single_common_name_counts() {
        // A set with the attribute 2.5.4.`kind`, whose value is "ab".
        let set = |kind: u8, tag: u8| [0x31, 11, 0x30, 9, 6, 3, 0x55, 4, kind, tag, 2, b'a', b'b'];
        let (organization, utf8, printable, utf16) =
            (set(10, 12), set(3, 12), set(3, 19), set(3, 30));
        assert_eq!(common_name(&[organization, utf8].concat()).as_deref(), Some("ab"));
        assert_eq!(common_name(&printable).as_deref(), Some("ab"));
        for other in [&organization[..], &utf16, &[utf8, printable].concat(), &utf8[..12], &[]] {
            assert_eq!(common_name(other), None, "{other:?}");
        }
    }
}
