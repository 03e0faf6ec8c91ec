//! The names and the text form of role limits, which policy files, the HTTP API and the replicated state share.
//!
//! Start at [`RoleLimits::set`].

use toml::de::DeValue;
use zwerm_units::{COUNT, DURATION, Quantity, SIZE};

use crate::limits::RoleLimits;

/// The largest size. TOML has no larger integers.
const MAX_BYTES: u64 = u64::MAX >> 1;
const MAX_U32: u64 = u32::MAX as u64;

/// One field of [`RoleLimits`].
struct Limit {
    name: &'static str,
    quantity: Quantity,
    min: u64,
    max: u64,
    get: fn(&RoleLimits) -> Option<u64>,
    /// The value must be in range.
    set: fn(&mut RoleLimits, Option<u64>),
}

macro_rules! limit {
    ($field:ident, $quantity:ident, $min:literal, $max:ident) => {
        Limit {
            name: stringify!($field),
            quantity: $quantity,
            min: $min,
            max: $max,
            get: |limits| limits.$field.map(u64::from),
            set: |limits, value| limits.$field = value.and_then(|value| value.try_into().ok()),
        }
    };
}

const LIMITS: &[Limit] = &[
    limit!(max_connections, COUNT, 0, MAX_U32),
    limit!(max_tenant_connections, COUNT, 0, MAX_U32),
    limit!(max_subscriptions, COUNT, 0, MAX_U32),
    limit!(max_publish_rate, COUNT, 1, MAX_U32),
    limit!(max_publish_bytes_rate, SIZE, 1, MAX_BYTES),
    limit!(max_packet_size, SIZE, 1, MAX_U32),
    limit!(max_queued_messages, COUNT, 1, MAX_U32),
    limit!(max_queued_bytes, SIZE, 1, MAX_BYTES),
    limit!(max_session_expiry, DURATION, 0, MAX_U32),
];

fn find(name: &str) -> Option<&'static Limit> {
    LIMITS.iter().find(|limit| limit.name == name)
}

impl RoleLimits {
    /// Sets a limit from text such as `100`, `256KiB` or `7d`. The text `none` removes it.
    ///
    /// # Errors
    /// The name is unknown, or the value is invalid. The text names the remedy.
    pub fn set(&mut self, name: &str, text: &str) -> Result<(), String> {
        let Some(Limit { quantity, min, max, set, .. }) = find(name) else {
            let names: Vec<_> = LIMITS.iter().map(|limit| limit.name).collect();
            return Err(format!("unknown limit {name:?}: expected one of {}", names.join(", ")));
        };
        match quantity.parse(text) {
            Some(value) if (*min..=*max).contains(&value) => set(self, Some(value)),
            Some(_) => {
                return Err(format!(
                    "{name} = {text} is out of range: expected {min} to {max}, or \"none\" for no limit"
                ));
            }
            None if text == "none" => set(self, None),
            None => {
                return Err(format!(
                    "invalid {name}: expected {}, or \"none\" for no limit",
                    quantity.expected
                ));
            }
        }
        Ok(())
    }

    /// Like [`set`](Self::set), for a TOML integer or string.
    pub(crate) fn set_from_toml(&mut self, name: &str, value: &DeValue<'_>) -> Result<(), String> {
        match value.as_integer().and_then(|number| u64::from_str_radix(number.as_str(), number.radix()).ok())
        {
            Some(number) => self.set(name, &number.to_string()),
            None => self.set(name, value.as_str().unwrap_or_default()),
        }
    }

    /// Returns the names and values of the limits that are set. Sizes are in bytes, and durations in seconds.
    pub fn entries(self) -> impl Iterator<Item = (&'static str, u64)> {
        LIMITS.iter().filter_map(move |limit| Some((limit.name, (limit.get)(&self)?)))
    }

    /// Formats one limit as in a policy file, such as `max_packet_size = "256KiB"`.
    #[must_use]
    pub fn describe(name: &str, value: u64) -> String {
        match find(name).and_then(|limit| limit.quantity.with_unit(value)) {
            Some(text) => format!("{name} = \"{text}\""),
            None => format!("{name} = {value}"),
        }
    }

    /// Serializes the limits as an inline TOML table.
    #[must_use]
    pub fn to_toml(self) -> String {
        let entries: Vec<_> = self.entries().map(|(name, value)| Self::describe(name, value)).collect();
        format!("{{ {} }}", entries.join(", "))
    }

    /// Parses an inline TOML table. Returns `None` if any limit is unknown or invalid.
    #[must_use]
    pub fn from_toml(text: &str) -> Option<Self> {
        let DeValue::Table(table) = DeValue::parse(text).ok()?.into_inner() else { return None };
        let mut limits = Self::default();
        for (name, value) in table {
            limits.set_from_toml(name.get_ref(), value.get_ref()).ok()?;
        }
        Some(limits)
    }
}
