//! Indents JSON in the layout of `mosquitto_sub --pretty`.

/// Deeper levels are not indented further, so that the output stays proportional to the payload.
const MAX_INDENT: usize = 64;

/// Indents valid JSON that has no whitespace between its tokens. Only the members of objects get their own lines.
pub(super) fn indent(json: &[u8]) -> Vec<u8> {
    let new_line = |out: &mut Vec<u8>, depth: usize| {
        out.push(b'\n');
        out.resize(out.len() + depth.min(MAX_INDENT), b'\t');
    };
    let mut out = Vec::new();
    let mut open = Vec::new();
    let mut in_string = false;
    let mut is_escaped = false;
    for (index, &byte) in json.iter().enumerate() {
        if !in_string && matches!(byte, b'}' | b']') && open.pop() == Some(b'{') {
            new_line(&mut out, open.len());
        }
        out.push(byte);
        match byte {
            b'"' if !is_escaped => in_string = !in_string,
            _ if in_string => {}
            b'[' | b'{' => {
                open.push(byte);
                if byte == b'{' && json.get(index + 1) != Some(&b'}') {
                    new_line(&mut out, open.len());
                }
            }
            b',' if open.last() == Some(&b'{') => new_line(&mut out, open.len()),
            b',' => out.push(b' '),
            b':' => out.push(b'\t'),
            _ => {}
        }
        is_escaped = byte == b'\\' && !is_escaped;
    }
    out
}
