//! Verifies the shared access signatures of Azure IoT Hub.
//!
//! See <https://learn.microsoft.com/azure/iot-hub/authenticate-authorize-sas>.

use std::collections::HashMap;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use ring::hmac;

use super::services::{DEVICE, DEVICE_KEY, HOST};

/// Returns when a token expires, or `None` if it is not a token for the device that its key has signed.
pub(super) fn verify(token: &[u8]) -> Option<SystemTime> {
    let fields = str::from_utf8(token).ok()?.strip_prefix("SharedAccessSignature ")?;
    let fields: HashMap<_, _> =
        fields.split('&').map(|field| field.split_once('=')).collect::<Option<_>>()?;
    let resource = fields.get("sr")?;
    let expiry = fields.get("se")?;
    let signature = BASE64_STANDARD.decode(decode(fields.get("sig")?)?).ok()?;
    let key = hmac::Key::new(hmac::HMAC_SHA256, DEVICE_KEY);
    hmac::verify(&key, format!("{resource}\n{expiry}").as_bytes(), &signature).ok()?;
    // A token that a device's key has signed names no policy (`skn`).
    let is_for_device = fields.len() == 3 && decode(resource)? == format!("{HOST}/devices/{DEVICE}");
    is_for_device.then_some(UNIX_EPOCH + Duration::from_secs(expiry.parse().ok()?))
}

/// Decodes percent-encoding, and fails if a reserved character is not encoded.
pub(super) fn decode(text: &str) -> Option<String> {
    let is_escape = |part: &str| part.get(..2).is_some_and(|digits| hex::decode(digits).is_ok());
    text.split('%').skip(1).all(is_escape).then_some(())?;
    let decoded = percent_encoding::percent_decode_str(text).decode_utf8().ok()?.into_owned();
    (!text.contains(['/', '+', '=', ':', ' '])).then_some(decoded)
}
