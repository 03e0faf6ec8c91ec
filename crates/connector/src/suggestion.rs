//! Explains an unknown key: it is a secret that belongs in a file, a misspelling, or neither.
//!
//! Start at [`unknown_key`].

use strsim::osa_distance;

/// The words by which the key of a secret is recognized.
const SECRET_WORDS: [&str; 9] =
    ["password", "passwd", "pass", "token", "secret", "credentials", "key", "apikey", "authorization"];

/// Returns the cause and the remedy for a key that is not one of `known`.
pub(crate) fn unknown_key(key: &str, known: &[&str]) -> String {
    let key = key.to_ascii_lowercase().replace('-', "_");
    let file_key =
        known.iter().find(|known| known.strip_suffix("_file").is_some_and(|stem| is_near(&key, stem)));
    let suggestion = nearest(&key, known);
    let words = || key.split('_');
    let is_secret = words().next_back().is_some_and(|word| SECRET_WORDS.contains(&word));
    if file_key.is_some() || (is_secret && suggestion.is_none()) {
        let files = known.iter().filter(|known| known.ends_with("_file") || known.ends_with("_files"));
        let keys = file_key.map_or_else(|| files.copied().collect(), |key| vec![*key]);
        let remedy = if keys.is_empty() {
            String::new()
        } else {
            format!(", and set {} to its name", keys.join(" or "))
        };
        return format!(
            "unknown key; secrets are given only as files, so put the value in a file in connectors.secrets_dir{remedy}"
        );
    }
    // `keep_alive` suggests `keep_alive_s`, and `ca_file` suggests `ca`.
    let extends =
        |long: &str, short: &str| long.strip_prefix(short).is_some_and(|rest| rest.starts_with('_'));
    let related = || known.iter().copied().find(|known| extends(known, &key) || extends(&key, known));
    match suggestion.or_else(related) {
        Some(known) => format!("unknown key; did you mean {known}?"),
        None => format!("unknown key; expected one of {}", known.join(", ")),
    }
}

/// Returns the word in `known` of which `word` is most likely a misspelling.
pub(crate) fn nearest<'a>(word: &str, known: &[&'a str]) -> Option<&'a str> {
    known.iter().copied().filter(|known| is_near(word, known)).min_by_key(|known| osa_distance(word, known))
}

fn is_near(word: &str, known: &str) -> bool {
    let allowed = (known.len() / 4).clamp(1, 3);
    word.len().abs_diff(known.len()) <= allowed && osa_distance(word, known) <= allowed
}
