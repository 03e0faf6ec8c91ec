//! Files with credentials, which each node reads from its own secrets directory.
//!
//! Whoever can define a connector could otherwise send any file on a node to a server of their choice. Start at
//! [`Secrets::read`].

use std::io::Read as _;
use std::path::{Component, Path, PathBuf};
use std::sync::Arc;
use std::{fmt, fs, io};

use serde::Deserialize;
use zwerm_runtime::external;

use crate::failure::Failure;

/// The largest file that is read. A bundle of all public certificate authorities is about a quarter of this.
const MAX_FILE_BYTES: u64 = 1 << 20;

/// The path of a file in the secrets directory. A relative path starts there.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
#[serde(try_from = "String")]
pub struct SecretFile(String);

impl TryFrom<String> for SecretFile {
    type Error = &'static str;

    fn try_from(path: String) -> Result<Self, Self::Error> {
        let has_parent = Path::new(&path).components().any(|part| part == Component::ParentDir);
        if path.is_empty() || has_parent || path.contains(char::is_control) || path.contains("-----BEGIN") {
            return Err("expected the path of a file in connectors.secrets_dir, without \"..\"");
        }
        Ok(Self(path))
    }
}

impl fmt::Display for SecretFile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// The contents of a secret file, which `Debug` does not show.
#[derive(Clone, PartialEq, Eq)]
pub struct Secret {
    file: SecretFile,
    bytes: Vec<u8>,
    /// The decoded bytes, if they are text.
    text: Option<String>,
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Secret").field("file", &self.file).finish_non_exhaustive()
    }
}

impl Secret {
    /// Returns the contents unchanged.
    #[must_use]
    pub fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    /// Returns the contents without the byte-order mark and the trailing line breaks that editors add.
    ///
    /// # Errors
    /// Fails if they are empty or not text.
    pub fn text(&self) -> Result<&str, Failure> {
        let text = self.text.as_deref().unwrap_or_default().trim_end_matches(['\r', '\n']);
        if text.is_empty() {
            return Err(Failure::configuration(format!("the file {} is empty or not UTF-8 text", self.file)));
        }
        Ok(text)
    }

    /// Removes the secret from text that a remote system wrote, and that may therefore repeat it.
    #[must_use]
    pub fn redact(&self, text: &str) -> String {
        self.text().map_or_else(|_| text.to_owned(), |secret| text.replace(secret, "[redacted]"))
    }
}

/// Reads files in the directory that `connectors.secrets_dir` names.
#[derive(Debug, Clone)]
pub struct Secrets {
    directory: Arc<Path>,
    /// The node's own files and directories, which are never read.
    protected: Arc<[PathBuf]>,
}

impl Secrets {
    /// Creates a reader. The directory need not exist yet.
    #[must_use]
    pub fn new(directory: &Path) -> Self {
        Self { directory: directory.into(), protected: Arc::default() }
    }

    /// Refuses to read these files, and the contents of these directories, if they are inside the secrets directory.
    #[must_use]
    pub fn protecting(self, paths: Vec<PathBuf>) -> Self {
        Self { protected: paths.into(), ..self }
    }

    /// Reads a file.
    ///
    /// # Errors
    /// Fails if it is not a readable regular file of at most 1 MiB inside the directory, after resolving symbolic links.
    pub async fn read(&self, file: &SecretFile) -> Result<Secret, Failure> {
        let (secrets, name) = (self.clone(), file.clone());
        // Kubernetes rotates a Secret by replacing a link and deleting its old target, possibly during the first attempt.
        let read = move || secrets.read_once(&name).or_else(|_| secrets.read_once(&name));
        let path = self.directory.join(&file.0);
        let bytes = external::read(path.display(), read).await.unwrap_or_else(|error| Err(error.to_string()));
        let bytes = bytes.map_err(|cause| Failure::configuration(format!("cannot read {file}: {cause}")))?;
        Ok(Secret { file: file.clone(), text: zwerm_credentials::text::read(&bytes), bytes })
    }

    fn read_once(&self, file: &SecretFile) -> Result<Vec<u8>, String> {
        let path = self.resolve(file)?;
        let read = || {
            // Opening a named pipe would block, so the type is checked first.
            if !fs::metadata(&path)?.is_file() {
                return Ok(None);
            }
            let mut bytes = Vec::new();
            fs::File::open(&path)?.take(MAX_FILE_BYTES + 1).read_to_end(&mut bytes)?;
            io::Result::Ok(Some(bytes).filter(|bytes| bytes.len() as u64 <= MAX_FILE_BYTES))
        };
        let bytes = read().map_err(|error| error.to_string())?;
        bytes.ok_or_else(|| "it is not a regular file of at most 1 MiB".to_owned())
    }

    /// Missing files and files elsewhere get the same error, which therefore reveals nothing about the rest of the node.
    fn resolve(&self, file: &SecretFile) -> Result<PathBuf, String> {
        let shown = self.directory.display();
        let directory = fs::canonicalize(&self.directory)
            .map_err(|error| format!("connectors.secrets_dir ({shown}) is not accessible: {error}"))?;
        let path = fs::canonicalize(directory.join(&file.0)).ok();
        let path = path.filter(|path| path.starts_with(&directory)).ok_or_else(|| {
            format!(
                "there is no such file inside connectors.secrets_dir ({shown}); put it there on every node, \
                 readable by the user that runs zwerm"
            )
        })?;
        // They are resolved each time, because their links change when they are rotated.
        for own in self.protected.iter() {
            let own = fs::canonicalize(own);
            if own.is_ok_and(|own| own.starts_with(&directory) && path.starts_with(own)) {
                return Err("it is one of the node's own files, which connectors may not read".to_owned());
            }
        }
        Ok(path)
    }
}
