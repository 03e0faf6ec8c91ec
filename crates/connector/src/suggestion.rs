//! Explains an unknown key: it is a secret that belongs in a file, a misspelling, or neither.
//!
//! Start at [`unknown_key`].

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
    known.iter().copied().filter(|known| is_near(word, known)).min_by_key(|known| distance(word, known))
}

fn is_near(word: &str, known: &str) -> bool {
    let allowed = (known.len() / 4).clamp(1, 3);
    word.len().abs_diff(known.len()) <= allowed && distance(word, known) <= allowed
}

/// Counts the insertions, deletions, replacements and swaps of neighbors that turn one word into the other.
fn distance(left: &str, right: &str) -> usize {
    let left = left.as_bytes();
    let right = right.as_bytes();
    let mut rows = vec![(0..=right.len()).collect::<Vec<_>>()];
    for (i, a) in left.iter().enumerate() {
        let mut row = vec![i + 1];
        for (j, b) in right.iter().enumerate() {
            let edited = (rows[i][j] + usize::from(a != b)).min(rows[i][j + 1] + 1).min(row[j] + 1);
            let is_swap = i > 0 && j > 0 && *a == right[j - 1] && left[i - 1] == *b;
            row.push(if is_swap { edited.min(rows[i - 1][j - 1] + 1) } else { edited });
        }
        rows.push(row);
    }
    rows[left.len()][right.len()]
}
