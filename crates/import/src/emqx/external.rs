//! A decoder for Erlang's external term format.
//!
//! The input is untrusted, so a term is limited to [`MAX_PARTS`] values and [`MAX_DEPTH`] levels of nesting. Start at
//! [`read`].

use bytes::{Buf as _, Bytes};
use thiserror::Error;

use super::term::{MAX_DEPTH, MAX_PARTS, Term};

/// The reason why a term cannot be decoded.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub(super) enum TermError {
    #[error("the term is truncated")]
    Truncated,
    #[error("invalid version byte {0}: expected 131")]
    Version(u8),
    #[error("unknown type tag {0}")]
    UnknownTag(u8),
    #[error("values are nested more than {MAX_DEPTH} levels deep")]
    TooDeep,
    #[error("the term has more than {MAX_PARTS} values")]
    TooManyValues,
    #[error("{0} trailing bytes")]
    TrailingBytes(usize),
}

/// Decodes one term, which must span the whole input.
///
/// # Errors
/// See [`TermError`].
pub(super) fn read(bytes: Bytes) -> Result<Term, TermError> {
    let mut reader = Reader { rest: bytes, parts: 0 };
    match reader.u8()? {
        131 => {}
        other => return Err(TermError::Version(other)),
    }
    let term = reader.term(0)?;
    if reader.rest.is_empty() { Ok(term) } else { Err(TermError::TrailingBytes(reader.rest.len())) }
}

struct Reader {
    rest: Bytes,
    /// The number of values decoded so far.
    parts: usize,
}

impl Reader {
    fn u8(&mut self) -> Result<u8, TermError> {
        self.rest.try_get_u8().map_err(|_| TermError::Truncated)
    }

    fn u16(&mut self) -> Result<usize, TermError> {
        self.rest.try_get_u16().map(usize::from).map_err(|_| TermError::Truncated)
    }

    fn u32(&mut self) -> Result<usize, TermError> {
        let number = self.rest.try_get_u32().map_err(|_| TermError::Truncated)?;
        usize::try_from(number).map_err(|_| TermError::Truncated)
    }

    fn bytes(&mut self, length: usize) -> Result<Bytes, TermError> {
        if length > self.rest.len() { Err(TermError::Truncated) } else { Ok(self.rest.split_to(length)) }
    }

    fn skip(&mut self, length: usize) -> Result<Term, TermError> {
        self.bytes(length).map(|_| Term::Other)
    }

    fn term(&mut self, depth: usize) -> Result<Term, TermError> {
        if depth > MAX_DEPTH {
            return Err(TermError::TooDeep);
        }
        self.count(1)?;
        Ok(match self.u8()? {
            97 => Term::Integer(self.u8()?.into()),
            98 => Term::Integer(self.rest.try_get_i32().map_err(|_| TermError::Truncated)?.into()),
            110 => {
                let length = self.u8()?;
                self.big_integer(length.into())?
            }
            111 => {
                let length = self.u32()?;
                self.big_integer(length)?
            }
            100 | 118 => {
                let length = self.u16()?;
                self.atom(length)?
            }
            115 | 119 => {
                let length = self.u8()?;
                self.atom(length.into())?
            }
            104 => {
                let length = self.u8()?;
                Term::Tuple(self.terms(length.into(), depth)?)
            }
            105 => {
                let length = self.u32()?;
                Term::Tuple(self.terms(length, depth)?)
            }
            106 => Term::List(Vec::new()),
            107 => {
                let length = self.u16()?;
                self.count(length)?;
                Term::List(self.bytes(length)?.iter().map(|byte| Term::Integer((*byte).into())).collect())
            }
            108 => {
                let length = self.u32()?;
                let parts = self.terms(length, depth)?;
                // The tail follows, which is the empty list for a proper list.
                let is_proper = self.term(depth + 1)? == Term::List(Vec::new());
                if is_proper { Term::List(parts) } else { Term::Other }
            }
            109 => {
                let length = self.u32()?;
                Term::Binary(self.bytes(length)?)
            }
            116 => {
                let length = self.u32()?;
                let mut pairs = Vec::new();
                for _ in 0..length {
                    pairs.push((self.term(depth + 1)?, self.term(depth + 1)?));
                }
                Term::Map(pairs)
            }
            kind => self.other(kind, depth)?,
        })
    }

    /// Skips a type that the import does not need.
    fn other(&mut self, kind: u8, depth: usize) -> Result<Term, TermError> {
        match kind {
            70 => self.skip(8),
            99 => self.skip(31),
            77 => {
                let length = self.u32()?;
                self.skip(length.saturating_add(1))
            }
            112 => {
                let length = self.u32()?;
                self.skip(length.saturating_sub(4))
            }
            113 => self.terms(3, depth).map(|_| Term::Other),
            // Process IDs, ports and references start with their node name.
            88 | 89 | 90 | 101 | 102 | 103 | 114 | 120 => {
                let words = if matches!(kind, 90 | 114) { self.u16()? } else { 0 };
                self.term(depth + 1)?;
                let length = match kind {
                    88 | 120 => 12,
                    89 => 8,
                    103 => 9,
                    90 => 4 + 4 * words,
                    114 => 1 + 4 * words,
                    _ => 5,
                };
                self.skip(length)
            }
            kind => Err(TermError::UnknownTag(kind)),
        }
    }

    fn count(&mut self, parts: usize) -> Result<(), TermError> {
        self.parts = self.parts.saturating_add(parts);
        if self.parts > MAX_PARTS { Err(TermError::TooManyValues) } else { Ok(()) }
    }

    fn terms(&mut self, length: usize, depth: usize) -> Result<Vec<Term>, TermError> {
        // Do not trust the declared length for preallocation.
        let mut terms = Vec::with_capacity(length.min(16));
        for _ in 0..length {
            terms.push(self.term(depth + 1)?);
        }
        Ok(terms)
    }

    /// Decodes an atom as UTF-8. Older atoms are Latin-1, but the relevant ones are ASCII.
    fn atom(&mut self, length: usize) -> Result<Term, TermError> {
        Ok(Term::Atom(String::from_utf8_lossy(&self.bytes(length)?).into_owned()))
    }

    /// Decodes a big integer: a sign byte, followed by the little-endian magnitude.
    fn big_integer(&mut self, length: usize) -> Result<Term, TermError> {
        let is_negative = self.u8()? != 0;
        let bytes = self.bytes(length)?;
        let number = bytes
            .iter()
            .rev()
            .try_fold(0_i64, |number, byte| number.checked_mul(256)?.checked_add((*byte).into()));
        Ok(number.map_or(Term::Other, |number| Term::Integer(if is_negative { -number } else { number })))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn decode(bytes: &[u8]) -> Result<Term, TermError> {
        read(Bytes::copy_from_slice(bytes))
    }

    /// The inputs are the output of `term_to_binary` in Erlang 25.
    #[test]
    fn decodes_terms_written_by_erlang() {
        let atom = |name: &str| Term::Atom(name.into());
        let table: [(&[u8], Term); 9] = [
            (b"\x83a\x07", Term::Integer(7)),
            (b"\x83b\xff\xff\xff\xff", Term::Integer(-1)),
            (b"\x83n\x06\x00\x00\x68\xe5\xcf\x8b\x01", Term::Integer(1_700_000_000_000)),
            (b"\x83n\x09\x01\0\0\0\0\0\0\0\0\x01", Term::Other),
            (b"\x83w\x05allow", atom("allow")),
            (
                b"\x83h\x02d\0\x03allk\0\x02ab",
                Term::Tuple(vec![atom("all"), Term::List(vec![Term::Integer(97), Term::Integer(98)])]),
            ),
            (b"\x83l\0\0\0\x01m\0\0\0\x01xj", Term::List(vec![Term::Binary("x".into())])),
            (b"\x83t\0\0\0\x01w\x01aj", Term::Map(vec![(atom("a"), Term::List(vec![]))])),
            (b"\x83l\0\0\0\x01a\x01a\x02", Term::Other),
        ];
        for (bytes, term) in table {
            assert_eq!(decode(bytes), Ok(term), "{bytes:?}");
        }
    }

    #[test]
    fn oversized_terms_are_rejected() {
        let deep = [&[131][..], &[104, 1].repeat(MAX_DEPTH + 1), &[106]].concat();
        let wide = [&[131, 105, 0xff, 0xff, 0xff, 0xff][..], &vec![106; MAX_PARTS + 1]].concat();
        let table: [(&[u8], TermError); 7] = [
            (&deep, TermError::TooDeep),
            (&wide, TermError::TooManyValues),
            (b"\x83m\xff\xff\xff\xffx", TermError::Truncated),
            (b"\x83l\xff\xff\xff\xff", TermError::Truncated),
            (b"\x83jj", TermError::TrailingBytes(1)),
            (b"\x82j", TermError::Version(130)),
            (b"\x83\x01", TermError::UnknownTag(1)),
        ];
        for (bytes, error) in table {
            assert_eq!(decode(bytes), Err(error));
        }
    }

    proptest! {
        #[test]
        fn arbitrary_bytes_do_not_panic(bytes in prop::collection::vec(any::<u8>(), 0..200), kinds in prop::collection::vec(97_u8..121, 0..40)) {
            let _ = decode(&[&[131][..], &bytes].concat());
            // Random bytes rarely get far, so prefix them with type tags.
            let mixed: Vec<u8> = kinds.iter().flat_map(|kind| [*kind, 0, 0, 0, 2]).chain(bytes).collect();
            let _ = decode(&[&[131][..], &mixed].concat());
        }
    }
}
