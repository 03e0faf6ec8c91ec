//! Repairs payloads that are almost JSON, as firmware in C often writes them. Start at [`repair`].

use super::{Document, MAX_BYTES, scan_string};

/// Removes a byte-order mark and trailing NUL characters, unless those may be part of a binary number.
#[must_use]
pub fn trim(payload: &[u8]) -> &[u8] {
    let padded = payload.strip_prefix("\u{feff}".as_bytes()).unwrap_or(payload);
    let text = &padded[..padded.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1)];
    let is_terminator =
        text.len() + 1 == padded.len() || matches!(text.trim_ascii_end().last(), Some(b'}' | b']'));
    if is_terminator && text.len() > 1 { text } else { padded }
}

/// Returns the payload as valid JSON, if [`trim`] and replacing `nan` and `inf` achieve that.
#[must_use]
pub fn repair(payload: &[u8]) -> Option<Vec<u8>> {
    let mut rest = Some(trim(payload)).filter(|text| text.len() <= MAX_BYTES)?;
    // A payload of just that word may well be text.
    let is_structured = matches!(rest.trim_ascii_start().first(), Some(b'{' | b'['));
    let mut json = Vec::with_capacity(rest.len());
    while let Some(first) = rest.first() {
        let word =
            || rest.iter().take_while(|byte| byte.is_ascii_alphabetic() || **byte == b'-').count().max(1);
        let (token, tail) =
            rest.split_at_checked(if *first == b'"' { scan_string(rest).0 } else { word() })?;
        let replacement =
            NOT_FINITE.iter().find(|(word, _)| is_structured && token.eq_ignore_ascii_case(word.as_bytes()));
        json.extend_from_slice(replacement.map_or(token, |(_, value)| value.as_bytes()));
        rest = tail;
    }
    Document::parse(&json).is_some().then_some(json)
}

/// A sensor reports a failed reading as `nan`. PostgreSQL and conditions read the strings as numbers.
const NOT_FINITE: [(&str, &str); 6] = [
    ("nan", "null"),
    ("-nan", "null"),
    ("inf", "\"Infinity\""),
    ("infinity", "\"Infinity\""),
    ("-inf", "\"-Infinity\""),
    ("-infinity", "\"-Infinity\""),
];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_in_strings_and_other_errors_are_left_alone() {
        for (payload, expected) in [
            ("\u{feff}[1]\0\0", Some("[1]")),
            (
                r#"{"nan":NaN,"a":"\" nan","b":[-inf,-1e-3]}"#,
                Some(r#"{"nan":null,"a":"\" nan","b":["-Infinity",-1e-3]}"#),
            ),
            ("21.5\0", Some("21.5")),
            ("1\0\0\0", None),
            ("nan", None),
            ("[nano]", None),
            ("[\"a", None),
        ] {
            assert_eq!(repair(payload.as_bytes()).as_deref(), expected.map(str::as_bytes), "{payload}");
        }
    }
}
