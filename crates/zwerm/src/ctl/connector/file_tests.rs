//! Tests of the validation of files, including all examples in the manual.

use std::fs;
use std::path::{Path, PathBuf};

use serde_json::Value;

use super::file::{Entry, Source};

const HOOK: &str =
    "[[connector]]\nname = \"a\"\ntype = \"webhook\"\nfrom = [\"a/#\"]\nurl = \"https://a.example/\"\n";

fn validate(bytes: impl AsRef<[u8]>) -> Result<Option<Vec<Entry>>, Vec<String>> {
    let source = Source::decode("c.toml".to_owned(), bytes.as_ref()).unwrap();
    source.validate().map_err(|problems| problems.iter().map(ToString::to_string).collect())
}

#[test]
fn an_error_has_its_position_setting_and_remedy() {
    let table = [
        ("form = 1", "6:1: connector \"a\": form: unknown key; did you mean from?"),
        (
            "  password = \"hunter2\"",
            "6:3: connector \"a\": password: unknown key; secrets are given only as files",
        ),
        ("workers = \"hunter2\"", "6:1: connector \"a\": workers: expected a whole number, but found text"),
        ("workers = 99999999999999999999", "6:1: connector \"a\": workers: the number is too large"),
        (
            "where = [\n { pointer = \"/é\", exists = true }, { pointer = \"x\", exists = true },\n]",
            "7:39: connector \"a\": where[1].pointer: expected a JSON pointer",
        ),
        (
            "[[connector.where]]\npointer = \"/a\"",
            "6:1: connector \"a\": where[0]: a condition needs exactly one",
        ),
        (
            "where = [{ equals = 2026-12-26 }]",
            "6:12: connector \"a\": where[0].equals: dates and times are not",
        ),
        ("where = [{ equals = nan }]", "6:12: connector \"a\": where[0].equals: expected a finite number"),
        ("\n[[connector]]\nname = \"b\"", "7:1: connector \"b\": type: this setting is required"),
        (HOOK, "7:1: connector \"a\": name: line 2 already uses this name"),
        ("[[connectors]]", "6:3: connectors: unknown key; start each connector with the line [[connector]]"),
        ("[columns]", "6:2: columns: unknown table;"),
        ("password = hunter2", "6:12: invalid TOML: "),
        ("password = \"hunter2", "6:20: invalid TOML: "),
        ("password = \"\\hunter2\"", "6:14: invalid TOML: "),
        ("url = \"hunter2\"", "6:1: invalid TOML: duplicate key"),
    ];
    for (added, expected) in table {
        let problems = validate(format!("{HOOK}{added}\n")).unwrap_err();
        assert!(
            problems.len() == 1 && problems[0].starts_with(&format!("c.toml:{expected}")),
            "{added}: {problems:?}"
        );
        assert!(!problems[0].contains("hunter2"), "{problems:?}");
    }
    assert!(validate("name =\u{a0}\"a\"").unwrap_err()[0].contains("replace the no-break spaces"));
    assert!(validate("name = \u{201c}a\u{201d}").unwrap_err()[0].contains("replace the curly quotes"));
    assert!(validate("[connector]\nname = \"a\"").unwrap_err()[0].ends_with("in double brackets"));
    assert!(validate("connector = [1]").unwrap_err()[0].starts_with("c.toml:1:14: expected a table"));
}

#[test]
fn every_invalid_connector_is_reported_in_the_order_of_the_file() {
    let named = |name: &str| HOOK.replace("\"a\"", &format!("{name:?}"));
    let text = format!("version = 1\n{}workers = 0\n{}{}", named("a"), named("b"), named("c d"));
    let problems = validate(text).unwrap_err();
    let lines: Vec<_> = problems.iter().map(|problem| problem.split(':').nth(1).unwrap()).collect();
    assert_eq!(lines, ["1", "7", "14"], "{problems:?}");
    let many: String = (0..257).map(|number| named(&format!("c{number}"))).collect();
    assert!(validate(many).unwrap_err()[0].contains("at most 256 connectors"));
}

#[test]
fn a_file_means_the_same_however_an_editor_saved_it() {
    let text = format!("{HOOK}where = [{{ pointer = \"\", equals = \"\"\"a\nb\"\"\" }}]\n");
    let windows = format!("\u{feff}{}", text.replace('\n', "\r\n"));
    let utf16: Vec<u8> = windows.encode_utf16().flat_map(u16::to_le_bytes).collect();
    let plain = validate(&text).unwrap();
    assert_eq!(validate(&windows).unwrap(), plain);
    assert_eq!(validate(utf16).unwrap(), plain);
    assert_eq!(validate(format!("{windows}x = 1")), validate(format!("{text}x = 1")));
}

#[test]
fn an_empty_file_differs_from_an_empty_list() {
    assert_eq!(validate("# nothing\n"), Ok(None));
    assert_eq!(validate("connector = []"), Ok(Some(Vec::new())));
}

fn pages(path: &Path) -> Vec<PathBuf> {
    if path.is_dir() {
        return fs::read_dir(path).unwrap().flat_map(|entry| pages(&entry.unwrap().path())).collect();
    }
    path.extension().is_some_and(|extension| extension == "md").then(|| path.to_owned()).into_iter().collect()
}

/// Returns the connectors in all code blocks of the manual and the README, and panics if one is invalid.
fn documented_connectors() -> Vec<Entry> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    let mut entries = Vec::new();
    let mut problems = Vec::new();
    for page in [pages(&root.join("docs")), pages(&root.join("README.md"))].concat() {
        let text = fs::read_to_string(&page).unwrap();
        let mut example = String::new();
        let mut is_inside = false;
        // An example ends with its code block or its here-document. Other lines stay empty, to keep the line numbers.
        for (number, line) in text.lines().map(str::trim).enumerate() {
            if !is_inside && line.starts_with("[[connector]]") {
                (example, is_inside) = ("\n".repeat(number), true);
            }
            if is_inside && (line.starts_with("```") || line == "EOF") {
                is_inside = false;
                match Source::decode(page.display().to_string(), example.as_bytes()).unwrap().validate() {
                    Ok(found) => entries.extend(found.unwrap()),
                    Err(found) => problems.extend(found.iter().map(ToString::to_string)),
                }
            }
            example += &format!("{line}\n");
        }
        assert!(!is_inside, "{} has an example outside of a code block", page.display());
    }
    assert!(problems.is_empty(), "{}", problems.join("\n"));
    entries
}

#[test]
fn every_example_in_the_manual_is_valid() {
    let entries = documented_connectors();
    for name in ["mqtt", "webhook", "kafka", "postgres", "republish"] {
        assert!(
            entries.iter().any(|entry| entry.definition.0["type"] == name),
            "no example of the type {name}"
        );
    }
}

/// Returns the JSON pointers of all values within a value.
fn pointers(value: &Value) -> Vec<String> {
    let members: Vec<(String, &Value)> = match value {
        Value::Array(items) => {
            items.iter().enumerate().map(|(index, item)| (index.to_string(), item)).collect()
        }
        Value::Object(members) => members.iter().map(|(key, value)| (key.clone(), value)).collect(),
        _ => Vec::new(),
    };
    let nested = |(key, value): (String, &Value)| {
        pointers(value).into_iter().chain([String::new()]).map(move |rest| format!("/{key}{rest}"))
    };
    members.into_iter().flat_map(nested).collect()
}

#[test]
fn no_error_repeats_a_secret_in_any_setting_of_any_example() {
    let secrets = [
        "hunter2",
        "hunter2 #\n",
        "{hunter2}",
        "mqtts://anna:hunter2@a.example",
        "https://anna:hunter2@a.example/",
        "https://a.example:x/?token=hunter2",
        "postgres://anna:hunter2@a.example/db",
        "postgres://a.example/db?password=hunter2",
    ];
    let mut rejected = 0;
    for Entry { definition, .. } in documented_connectors() {
        let original = Value::Object(definition.0);
        // Topics and client IDs are not secret, and the errors about a bridge's topics have to name them.
        let is_public =
            |at: &str| ["/in/", "/out/", "/client_id", "/remote_topic"].iter().any(|key| at.starts_with(key));
        let settings = pointers(&original).into_iter().filter(|at| !is_public(at));
        for (pointer, secret) in settings.flat_map(|pointer| secrets.map(|secret| (pointer.clone(), secret)))
        {
            let mut changed = original.clone();
            *changed.pointer_mut(&pointer).unwrap() = secret.into();
            if let Err(invalid) = zwerm_connector_runtime::parse(changed.as_object().unwrap()) {
                assert!(!invalid.to_string().contains("hunter2"), "{pointer}: {invalid}");
                rejected += 1;
            }
        }
    }
    assert!(rejected > 100, "{rejected}");
}
