//! Test helpers for inspecting the output of any import. Start at [`Imported::load`].

use std::fs;
use std::path::Path;
use std::sync::Arc;

use tempfile::TempDir;
use zwerm_access::{AclCompiler, Client, File, Policy, Verdict};
use zwerm_config::{Config, Sources};
use zwerm_credentials::Credential;
use zwerm_wire::{TopicFilter, TopicName};

/// A temporary directory with an import's output in its subdirectory `new`.
pub(super) struct Imported {
    pub(super) dir: TempDir,
    pub(super) policy: Policy,
    pub(super) report: String,
}

impl Imported {
    pub(super) fn load(dir: TempDir) -> Self {
        let read = |name: &str| fs::read_to_string(dir.path().join("new").join(name)).unwrap();
        let text = read("policy.toml");
        let report = read("report.txt");
        let policy = Policy::read(&[File { name: "policy.toml", text: &text }], &Policy::default());
        Self { policy: policy.unwrap().policy, report, dir }
    }

    /// Loads the generated configuration as a node does.
    pub(super) fn config(&self) -> Config {
        let file = Some(self.dir.path().join("new/zwerm.toml"));
        Config::load(&Sources { file, ..Sources::default() }).unwrap()
    }

    pub(super) fn accepts_password(&self, user: &str, password: &str) -> bool {
        let credentials = self.policy.users[user].credentials.iter();
        credentials.map(|text| text.parse::<Credential>().unwrap()).any(|own| own.verify(password.as_bytes()))
    }

    /// Returns what a client may do with a topic: `p` for publish, `r` for publish with the retain flag, `s` for
    /// subscribe.
    pub(super) fn permissions(&self, user: &str, client_id: &str, address: &str, topic: &str) -> String {
        let client = Client {
            user: Some(user).filter(|user| !user.is_empty()),
            client_id,
            address: address.parse().ok(),
            ..Client::default()
        };
        let mut permit = AclCompiler::new(Arc::new(self.policy.clone())).compile(&client);
        let name = TopicName::new(topic.to_owned());
        let mut may = String::new();
        for (retain, letter) in [(false, 'p'), (true, 'r')] {
            if name.as_ref().is_ok_and(|name| permit.may_publish(name, retain)) {
                may.push(letter);
            }
        }
        if permit.subscription(&TopicFilter::new(topic.to_owned()).unwrap()) != Verdict::Denied {
            may.push('s');
        }
        may
    }

    /// Compares a file with its golden file under `tests/external/import/expected`. `ZWERM_BLESS=1` updates the golden file.
    pub(super) fn assert_golden(&self, subdir: &str, name: &str) {
        let found = fs::read_to_string(self.dir.path().join("new").join(name)).unwrap();
        let found = found.replace(&self.dir.path().display().to_string(), "");
        // Remove the remaining duration of bans, which depends on the current time.
        let parts = found.split_inclusive("--for ");
        let parts = parts.map(|part| part.trim_start_matches(|c: char| c.is_ascii_digit()));
        let found: String = parts.collect();
        let expected = concat!(env!("CARGO_MANIFEST_DIR"), "/../../tests/external/import/expected");
        let file = Path::new(expected).join(subdir).join(name);
        if std::env::var_os("ZWERM_BLESS").is_some() {
            fs::create_dir_all(file.parent().unwrap()).unwrap();
            fs::write(&file, &found).unwrap();
        }
        assert_eq!(found, fs::read_to_string(file).unwrap());
    }
}
