//! Checks that the modules of this crate do not import each other in a cycle.
//!
//! Each file is a module, except that `name.rs` and the files in `name/` count as one, because they implement one type.
//! A re-exported name is traced to the file that defines it. Test modules and comments are ignored.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

/// The code of each file, by its module path in the form `delivery/mailbox`.
type Sources = BTreeMap<PathBuf, String>;

const SOURCE_DIRECTORY: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/src");

fn read_sources(directory: &Path, sources: &mut Sources) {
    for entry in fs::read_dir(directory).unwrap() {
        let file = entry.unwrap().path();
        if file.is_dir() {
            read_sources(&file, sources);
        } else if file.extension().is_some_and(|extension| extension == "rs")
            && !file.ends_with("import_cycles.rs")
        {
            let text = fs::read_to_string(&file).unwrap();
            let product = text.split("#[cfg(test)]\nmod tests {").next().unwrap();
            let lines = product.lines().filter_map(|line| line.split("//").next());
            let mut module = file.strip_prefix(SOURCE_DIRECTORY).unwrap().with_extension("");
            if module.ends_with("mod") || module.ends_with("lib") {
                module.pop();
            }
            sources.insert(module, lines.collect::<Vec<_>>().join("\n"));
        }
    }
}

/// Returns the paths in some code, with `a::{b, c}` expanded to `a::b` and `a::c`.
fn paths(code: &str) -> Vec<String> {
    let is_delimiter = |character: char| !character.is_alphanumeric() && !"_:".contains(character);
    let mut prefixes: Vec<String> = Vec::new();
    let mut paths = Vec::new();
    for token in code.replace("pub(in crate::", "").split_inclusive(is_delimiter) {
        let word = token.trim_end_matches(is_delimiter);
        let path = prefixes.last().cloned().unwrap_or_default() + word;
        if token.ends_with("::{") {
            prefixes.push(path);
        } else if !word.is_empty() && path.contains("::") {
            paths.push(path);
        }
        if token.ends_with('}') {
            prefixes.pop();
        }
    }
    paths
}

/// Returns the module that defines what `path` names in `module`, or `None` if it is not a path into this crate.
fn resolve(sources: &Sources, module: &Path, path: &str) -> Option<PathBuf> {
    let mut module = module.to_owned();
    for (index, segment) in path.split("::").enumerate() {
        match segment {
            "crate" => module.clear(),
            "super" => module = module.parent()?.to_owned(),
            "self" => {}
            _ if sources.contains_key(&module.join(segment)) => module.push(segment),
            _ if index == 0 => return None,
            name => {
                let is_import = |statement: &&str| statement.split_whitespace().any(|word| word == "use");
                let imports = sources[&module].split(';').filter(is_import);
                let import = imports.flat_map(paths).find(|path| path.ends_with(&format!("::{name}")));
                return import.map_or(Some(module.clone()), |import| resolve(sources, &module, &import));
            }
        }
    }
    Some(module)
}

/// Returns the imports that are on a cycle or between two cycles, as pairs of the importing and the imported module.
fn cyclic_imports(sources: &Sources) -> BTreeSet<(PathBuf, PathBuf)> {
    let merged = |module: &Path| {
        let is_file = |parent: &&Path| Path::new(SOURCE_DIRECTORY).join(parent).with_extension("rs").exists();
        module.ancestors().filter(is_file).last().unwrap_or(module).to_owned()
    };
    let mut imports = BTreeSet::new();
    for (module, code) in sources {
        let imported = paths(code).into_iter().filter_map(|path| resolve(sources, module, &path));
        imports
            .extend(imported.map(|other| (merged(module), merged(&other))).filter(|(from, to)| from != to));
    }
    loop {
        let before = imports.len();
        let (importing, imported): (BTreeSet<_>, BTreeSet<_>) = imports.iter().cloned().unzip();
        imports.retain(|(from, to)| imported.contains(from) && importing.contains(to));
        if imports.len() == before {
            return imports;
        }
    }
}

#[test]
fn modules_have_no_import_cycles() {
    let mut sources = Sources::new();
    read_sources(Path::new(SOURCE_DIRECTORY), &mut sources);
    assert_eq!(cyclic_imports(&sources), BTreeSet::new(), "move the shared item into a module below both");

    // The check must find a cycle that passes through a re-export.
    sources.get_mut(Path::new("delivery/local")).unwrap().push_str("use crate::delivery::{LocalBatch};");
    assert!(cyclic_imports(&sources).contains(&("delivery/local".into(), "delivery/batch".into())));
}
