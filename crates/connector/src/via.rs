//! Loop detection with the user property `zwerm-via`, a comma-separated list of the hops that a message has taken.
//!
//! A bridge's hop is the ID of its cluster. The hop of a `republish` connector is `CLUSTER/NAME`, so that a bridge does not
//! mistake a republished message for one that has come back.

use bytestring::ByteString;
use zwerm_wire::MessageProperties;

/// The name of the user property.
pub const PROPERTY: &str = "zwerm-via";
/// A message with this many hops counts as looping.
pub const MAX_HOPS: usize = 8;
/// No real hop is longer. Without this limit, a client could make the list too long for an MQTT string.
const MAX_HOP_BYTES: usize = 256;

fn hops(properties: &MessageProperties) -> impl Iterator<Item = &str> {
    let lists = properties.user.iter().filter(|(name, _)| name == PROPERTY);
    lists.flat_map(|(_, value)| value.split(',')).filter(|hop| !hop.is_empty())
}

/// Returns whether a message has taken this hop before, or too many hops, or has a list that no cluster wrote.
#[must_use]
pub fn is_looping(properties: Option<&MessageProperties>, hop: &str) -> bool {
    properties.is_some_and(|properties| {
        hops(properties)
            .enumerate()
            .any(|(index, taken)| taken == hop || index + 1 >= MAX_HOPS || taken.len() > MAX_HOP_BYTES)
    })
}

/// Returns whether this is the last hop that a message has taken.
#[must_use]
pub fn ends_with(properties: Option<&MessageProperties>, hop: &str) -> bool {
    properties.is_some_and(|properties| hops(properties).last() == Some(hop))
}

/// Appends a hop.
pub fn append(properties: &mut MessageProperties, hop: &ByteString) {
    let list = match hops(properties).next() {
        None => hop.clone(),
        Some(_) => hops(properties).chain([&**hop]).collect::<Vec<_>>().join(",").into(),
    };
    properties.user.retain(|(name, _)| name != PROPERTY);
    properties.user.push((ByteString::from_static(PROPERTY), list));
}
