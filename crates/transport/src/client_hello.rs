//! Parses the record size limit from a TLS ClientHello, which rustls ignores.
//!
//! Constrained devices cannot buffer a full 16 KiB record, and signal this with `max_fragment_length` (RFC 6066 section
//! 4) or `record_size_limit` (RFC 8449). rustls negotiates neither extension, but respects a configured maximum size.
//! Start at [`max_record_size`].

/// The content type of a handshake record.
const HANDSHAKE: u8 = 22;

/// The length of the record header, handshake header, version and random.
const FIXED_LEN: usize = 5 + 4 + 2 + 32;

/// The limits that are honored. Larger ones are no stricter than the default.
const SIZES: std::ops::Range<usize> = 64..1 << 14;

/// Returns whether the first record is complete, or the bytes are not a handshake record at all.
pub(crate) fn is_complete(bytes: &[u8]) -> bool {
    match bytes {
        [HANDSHAKE, _, _, high, low, rest @ ..] => {
            rest.len() >= usize::from(u16::from_be_bytes([*high, *low]))
        }
        [HANDSHAKE, ..] | [] => false,
        _ => true,
    }
}

/// Returns the client's maximum record size in bytes, or `None` if it requests no limit.
pub(crate) fn max_record_size(hello: &[u8]) -> Option<usize> {
    let mut remaining = hello;
    remaining.split_off(..FIXED_LEN)?;
    let _session = vector(&mut remaining, 1)?;
    let _cipher_suites = vector(&mut remaining, 2)?;
    let _compression = vector(&mut remaining, 1)?;
    let mut extensions = vector(&mut remaining, 2)?;
    let mut limit = None;
    while let Some(kind) = extensions.split_off(..2) {
        let size = match (kind, vector(&mut extensions, 2)?) {
            ([0, 1], [exponent @ 1..=4]) => 256 << exponent,
            // In TLS 1.3 the limit includes the content type byte.
            ([0, 28], [high, low]) => usize::from(u16::from_be_bytes([*high, *low])).saturating_sub(1),
            _ => continue,
        };
        limit = Some(limit.map_or(size, |other: usize| other.min(size)));
    }
    limit.filter(|size| SIZES.contains(size))
}

/// Splits off a vector that has a length prefix of `width` bytes.
fn vector<'a>(bytes: &mut &'a [u8], width: usize) -> Option<&'a [u8]> {
    let length = bytes.split_off(..width)?.iter().fold(0, |length, byte| length << 8 | usize::from(*byte));
    bytes.split_off(..length)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn hello(extensions: &[u8]) -> Vec<u8> {
        let length = u8::try_from(extensions.len()).unwrap();
        let body =
            [&[1, 0, 0, 0, 3, 3], &[7; 32][..], &[1, 9, 0, 2, 0xc0, 0x2b, 1, 0, 0, length], extensions]
                .concat();
        [&[22, 3, 1, 0, u8::try_from(body.len()).unwrap()], body.as_slice()].concat()
    }

    #[test]
    fn the_size_is_found_among_other_extensions() {
        let cases: [(&[u8], Option<usize>); 9] = [
            (&[], None),
            (&[0, 23, 0, 0], None),
            (&[0, 1, 0, 1, 1], Some(512)),
            (&[0, 23, 0, 0, 0, 1, 0, 1, 4, 0, 22, 0, 0], Some(4096)),
            (&[0, 1, 0, 1, 5], None),
            (&[0, 28, 0, 2, 0x04, 0x01], Some(1024)),
            (&[0, 28, 0, 2, 0x40, 0x01], None),
            (&[0, 28, 0, 2, 0, 9], None),
            (&[0, 1, 0, 1, 2, 0, 28, 0, 2, 0x04, 0x01], Some(1024)),
        ];
        for (extensions, wanted) in cases {
            let hello = hello(extensions);
            assert_eq!(max_record_size(&hello), wanted, "{extensions:?}");
            for length in 0..hello.len() {
                assert!(!is_complete(&hello[..length]), "{length}");
                assert!(max_record_size(&hello[..length]).is_none_or(|size| Some(size) == wanted));
            }
            assert!(is_complete(&hello));
        }
        assert!(is_complete(b"GET"), "input that is not a handshake record counts as complete");
    }

    proptest! {
        #[test]
        fn arbitrary_bytes_do_not_panic(bytes in proptest::collection::vec(any::<u8>(), 0..300)) {
            let _any = (is_complete(&bytes), max_record_size(&bytes));
        }

        #[test]
        fn arbitrary_extensions_do_not_panic(bytes in proptest::collection::vec(any::<u8>(), 0..200)) {
            let _any = max_record_size(&hello(&bytes));
        }
    }
}
