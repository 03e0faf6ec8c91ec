//! Finds the environment variables that were probably meant to set a key, but are ignored.

use std::ffi::OsString;

use super::keys::{LISTENER, LISTENER_KEYS, SECTIONS};
use super::load::{PREFIX, split_variable};

/// Returns a warning for each ignored variable that differs from a valid one only in case, separators and at most one letter.
///
/// It is not an error, because Kubernetes sets variables with the same prefix for services of any name.
#[must_use]
pub fn misspelled_variables(environment: &[(OsString, OsString)]) -> Vec<String> {
    let sections =
        SECTIONS.iter().flat_map(|section| section.keys.iter().map(|key| (section.name, key.name)));
    let keys = sections.chain(LISTENER_KEYS.iter().map(|key| (LISTENER, key.name)));
    let valid: Vec<_> = keys
        .map(|(section, key)| format!("{PREFIX}{}__{key}", section.replace('.', "__")).to_uppercase())
        .collect();
    let names = environment.iter().filter_map(|(name, _)| name.to_str());
    let ignored =
        names.filter(|name| split_variable(name).is_none() && letters(name).starts_with(&letters(PREFIX)));
    let warning = |name: &str| {
        let distances =
            valid.iter().map(|valid| (strsim::damerau_levenshtein(&letters(name), &letters(valid)), valid));
        let (_, meant) = distances.min().filter(|(distance, _)| *distance <= 1)?;
        Some(format!("the environment variable {} is ignored; did you mean {meant}?", name.escape_debug()))
    };
    ignored.filter_map(warning).collect()
}

fn letters(name: &str) -> String {
    name.chars().filter(char::is_ascii_alphanumeric).map(|letter| letter.to_ascii_uppercase()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn near_misses_are_reported_and_the_variables_of_other_programs_are_not() {
        for (name, meant) in [
            ("ZWERM_MQTT_ALLOW_ANONYMOUS", Some("ZWERM_MQTT__ALLOW_ANONYMOUS")),
            ("ZWERM_MQTT_ALLOW_ANONYMUS", Some("ZWERM_MQTT__ALLOW_ANONYMOUS")),
            ("zwerm_auth__users_file", Some("ZWERM_AUTH__USERS_FILE")),
            ("ZWERM_HTTP.TOKEN-FILE", Some("ZWERM_HTTP__TOKEN_FILE")),
            ("ZWERM_AUTH_JWT_KEYS", Some("ZWERM_AUTH__JWT__KEYS")),
            ("ZWERM_LISTENER_BIND", Some("ZWERM_LISTENER__BIND")),
            ("ZWERM_CLUSTER_ALLOW_PLAINTEXT", Some("ZWERM_CLUSTER__ALLOW_PLAINTEXT")),
            ("ZWERM_MQTT__ALLOW_ANONYMOUS", None),
            ("ZWERM_PORT", None),
            ("ZWERM_HTTP", None),
            ("ZWERM_HTTP_PORT", None),
            ("ZWERM_MQTT_SERVICE_HOST", None),
            ("ZWERM_POD_ZONE", None),
            ("ZWERM_TOKEN_FILE", None),
        ] {
            let expected = meant
                .map(|meant| format!("the environment variable {name} is ignored; did you mean {meant}?"));
            assert_eq!(misspelled_variables(&[(name.into(), "x".into())]).pop(), expected);
        }
    }
}
