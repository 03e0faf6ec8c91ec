//! The field names that the nodes and the `zwerm ctl` of release 0.6.0 need during a rolling upgrade or a rollback.
//!
//! That release reads three fields only under other names, and sends `permanent` as `for_good`. These names are not part of
//! the documented API. Delete this file when 0.6.0 is no longer the previous release.

use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_json::{Value, json};
use zwerm_api_types::DrainRequest;

/// The JSON pointer to an object or to an array of objects, the name of its field, and the name that 0.6.0 reads.
const OLD_NAMES: [(&str, &str, &str); 4] = [
    ("", "permanent", "for_good"),
    ("/drain", "permanent", "for_good"),
    ("/shards", "unavailable", "standing_still"),
    ("/groups", "offline", "waiting"),
];

/// Converts the status of a node or of a drain to JSON that 0.6.0 can read too.
pub(crate) fn with_old_names(status: &impl Serialize) -> Value {
    let mut status = json!(status);
    for (pointer, name, old_name) in OLD_NAMES {
        let objects = match status.pointer_mut(pointer) {
            Some(Value::Array(objects)) => objects.as_mut_slice(),
            Some(object) => std::slice::from_mut(object),
            None => continue,
        };
        for object in objects {
            if let Some(value) = object.get(name).cloned() {
                object[old_name] = value;
            }
        }
    }
    status
}

/// Serializes the status of a node so that 0.6.0 can read it too.
///
/// # Errors
/// Fails if the serializer does.
pub fn serialize_with_old_names<S: Serializer>(status: &impl Serialize, to: S) -> Result<S::Ok, S::Error> {
    with_old_names(status).serialize(to)
}

/// A drain request of this release or of 0.6.0.
#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields, expecting = "a JSON object")]
pub(crate) struct AnyDrainRequest {
    #[serde(alias = "for_good")]
    permanent: Option<bool>,
    force: bool,
}

impl From<AnyDrainRequest> for DrainRequest {
    fn from(AnyDrainRequest { permanent, force }: AnyDrainRequest) -> Self {
        Self { permanent: permanent.unwrap_or_default(), force }
    }
}

/// Deserializes a drain request that another node has forwarded.
pub(crate) fn deserialize_drain<'de, D: Deserializer<'de>>(from: D) -> Result<DrainRequest, D::Error> {
    AnyDrainRequest::deserialize(from).map(Into::into)
}
