//! The W3C trace context of a message, which MQTT 5.0 carries in User Properties.

use crate::message::Message;

/// The names of the User Properties of the trace context.
pub(super) const CONTEXT_PROPERTIES: [&str; 2] = ["traceparent", "tracestate"];

/// A valid `traceparent` value (W3C Trace Context, section 3.2).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct TraceParent {
    /// The ID of the whole trace.
    pub trace_id: [u8; 16],
    /// The ID of the publisher's span.
    pub parent_id: [u8; 8],
    /// Whether the publisher records the trace.
    pub sampled: bool,
}

impl TraceParent {
    fn parse(text: &str) -> Option<Self> {
        let mut fields = text.split('-');
        let [version] = lowercase_hex(fields.next()?)?;
        let trace_id = lowercase_hex(fields.next()?)?;
        let parent_id = lowercase_hex(fields.next()?)?;
        let [flags] = lowercase_hex(fields.next()?)?;
        // Later versions may append fields.
        let is_complete = version != 0xff && (version > 0 || fields.next().is_none());
        let is_valid = is_complete && trace_id != [0; 16] && parent_id != [0; 8];
        is_valid.then_some(Self { trace_id, parent_id, sampled: flags & 1 == 1 })
    }
}

/// Decodes exactly `N` bytes of lowercase hexadecimal digits.
fn lowercase_hex<const N: usize>(text: &str) -> Option<[u8; N]> {
    let mut bytes = [0; N];
    hex::decode_to_slice(text, &mut bytes).ok()?;
    (!text.bytes().any(|digit| digit.is_ascii_uppercase())).then_some(bytes)
}

impl Message {
    /// Returns the first `traceparent` User Property, if it is valid.
    #[must_use]
    pub fn trace_parent(&self) -> Option<TraceParent> {
        let (_, value) = self.properties()?.user.iter().find(|(name, _)| name == CONTEXT_PROPERTIES[0])?;
        TraceParent::parse(value)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_valid_values_are_parsed() {
        let trace = "0af7651916cd43dd8448eb211c80319c";
        let span = "b7ad6b7169203331";
        let parent = TraceParent::parse(&format!("00-{trace}-{span}-01")).unwrap();
        assert_eq!((parent.trace_id[0], parent.parent_id[7], parent.sampled), (0x0a, 0x31, true));
        for (text, sampled) in [
            (format!("00-{trace}-{span}-02"), Some(false)),
            (format!("01-{trace}-{span}-03-later"), Some(true)),
            (format!("00-{trace}-{span}-01-later"), None),
            (format!("ff-{trace}-{span}-01"), None),
            (format!("00-{}-{span}-01", trace.to_uppercase()), None),
            (format!("00-{}-{span}-01", "0".repeat(32)), None),
            (format!("00-{trace}-{}-01", "0".repeat(16)), None),
            (format!("00-{trace}0-{span}-01"), None),
            (format!("00-{trace}-{span}"), None),
            (String::new(), None),
        ] {
            assert_eq!(TraceParent::parse(&text).map(|parent| parent.sampled), sampled, "{text}");
        }
    }
}
