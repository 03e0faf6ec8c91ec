//! Tests of the table of files and of the lookup. The pages themselves are tested in `tests/external/dashboard`.

use std::fs;
use std::io::Write as _;
use std::path::{Path, PathBuf};

use flate2::Compression;
use flate2::write::GzEncoder;

use crate::asset;
use crate::files::FILES;

fn files_below(directory: &Path) -> Vec<PathBuf> {
    let paths = fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path());
    paths.flat_map(|path| if path.is_dir() { files_below(&path) } else { vec![path] }).collect()
}

#[test]
fn every_file_is_embedded() {
    let assets = Path::new(env!("CARGO_MANIFEST_DIR")).join("assets");
    // A vendored library also has its types and its manifest, which only tools read.
    let is_served = |path: &PathBuf| !path.extension().is_some_and(|it| it == "ts" || it == "json");
    for path in files_below(&assets).into_iter().filter(is_served) {
        let name = path.strip_prefix(&assets).unwrap();
        assert!(FILES.iter().any(|(listed, _)| Path::new(listed) == name), "add {name:?} to src/files.rs");
    }
}

#[test]
fn the_files_take_less_than_200_kb_when_each_is_compressed() {
    let compressed_size = |(_, content): &(&str, &[u8])| {
        let mut encoder = GzEncoder::new(Vec::new(), Compression::default());
        encoder.write_all(content).unwrap();
        encoder.finish().unwrap().len()
    };
    let total: usize = FILES.iter().map(compressed_size).sum();
    assert!(total < 200_000, "the files take {total} bytes");
}

#[test]
fn no_script_parses_text_as_html() {
    for (name, content) in FILES {
        let text = str::from_utf8(content).unwrap();
        for sink in ["innerHTML", "outerHTML", "insertAdjacentHTML", "setHTML", "document.write", "DOMParser"]
        {
            assert!(!text.contains(sink), "{name} uses {sink}; build elements with dom.js instead");
        }
    }
}

#[test]
fn files_are_found_by_their_request_path() {
    let content_type = |path| asset(path, None).unwrap().map(|asset| asset.content_type);
    assert_eq!(content_type("/"), Some("text/html; charset=utf-8"));
    assert_eq!(content_type("/ui/pages/login.js"), Some("text/javascript; charset=utf-8"));
    assert_eq!(content_type("/ui/frame.css"), Some("text/css; charset=utf-8"));
    assert_eq!(content_type("/ui/icon.svg"), Some("image/svg+xml"));
    for path in ["", "/main.js", "/ui/", "/ui/pages", "/ui/index.html", "/ui/absent.js"] {
        assert_eq!(content_type(path), None, "{path}");
    }
}

#[test]
fn a_directory_replaces_the_content_but_exposes_no_other_file() {
    let root = tempfile::tempdir().unwrap();
    let directory = root.path().join("assets");
    fs::create_dir(&directory).unwrap();
    for path in [directory.join("main.js"), directory.join("other.js"), root.path().join("outside.js")] {
        fs::write(path, "// edited").unwrap();
    }

    let edited = asset("/ui/main.js", Some(&directory)).unwrap().unwrap();
    assert_eq!(&*edited.content, b"// edited");
    assert_ne!(edited.etag, asset("/ui/main.js", None).unwrap().unwrap().etag);
    assert!(asset("/ui/other.js", Some(&directory)).unwrap().is_none());
    assert!(asset("/ui/../outside.js", Some(&directory)).unwrap().is_none());
    assert!(asset("/ui/dom.js", Some(&directory)).is_err());
}
