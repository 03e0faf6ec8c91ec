//! Imports the users of EMQX's built-in database, with their passwords.
//!
//! A user belongs to one group, and each listener checks one group. The users of a zwerm cluster can log in at every listener, so
//! if the listeners' groups differ, the passwords go into a `users_file` for each group. Start at [`add`].

use std::collections::{BTreeMap, BTreeSet};

use zwerm_access::{Action, Effect, Subject};
use zwerm_credentials::{Credential, HashFormat, Mechanism};

use super::super::draft::{Draft, is_valid_name};
use super::super::report::{ImportError, Report, Severity};
use super::super::rules::{AclItem, ClientMatch, Role};
use super::super::tree::Value;
use super::authentication::{chain, is_built_in};
use super::listeners::{GLOBAL, Listener};
use super::settings::{Settings, is_on};
use super::tables::{SCRAM_USERS, Tables, USERS};
use super::term::Term;

/// The role of users who bypass authorization.
const SUPERUSER: &str = "superuser";

/// The content of the `users_file` of each group. It is empty if the passwords are in the policy.
pub(super) type PasswordFiles = BTreeMap<String, String>;

/// The authentication mechanism of a user table.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Mode {
    Password,
    Scram,
}

/// Returns the groups that have users.
pub(super) fn groups(tables: &Tables) -> BTreeSet<String> {
    tables.users.iter().chain(&tables.scram_users).filter_map(|row| Some(read(row)?.group)).collect()
}

/// Returns whether the policy has every user of a group who had a password.
pub(super) fn has_all(group: &str, tables: &Tables, policy: &Draft) -> bool {
    let mut users = tables.users.iter().filter_map(|row| read(row)).filter(|user| user.group == group);
    tables.contains(USERS) && users.all(|user| policy.users.contains_key(&user.name))
}

/// Adds all users who could log in.
///
/// # Errors
/// Fails if a row does not have EMQX's format.
pub(super) fn add(
    settings: &Settings,
    listeners: &[Listener<'_>],
    tables: &Tables,
    policy: &mut Draft,
    report: &mut Report,
) -> Result<PasswordFiles, ImportError> {
    let has_several_groups = listeners.windows(2).any(|two| two[0].group != two[1].group);
    let mut import = Import {
        listeners,
        has_several_groups,
        policy,
        files: PasswordFiles::new(),
        caveats: BTreeSet::new(),
    };
    for (mode, table, rows) in
        [(Mode::Password, USERS, &tables.users), (Mode::Scram, SCRAM_USERS, &tables.scram_users)]
    {
        let location = tables.location(table);
        for row in rows {
            let user = read(row).ok_or_else(|| {
                location
                    .error(format!("contains a user that is not in the EMQX 5 format: {} fields", row.len()))
            })?;
            if let Err(reason) = import.add(&user, mode) {
                let setting = format!("user {:?}", user.name);
                report.note(
                    Severity::Attention,
                    &location,
                    setting,
                    format!("{reason} This user is not imported."),
                );
            }
        }
    }
    for (group, severity, explanation) in import.caveats {
        report.note(severity, &settings.main_file, format!("authentication: users of {group}"), explanation);
    }
    Ok(import.files)
}

/// The state of the conversion.
struct Import<'a> {
    listeners: &'a [Listener<'a>],
    has_several_groups: bool,
    policy: &'a mut Draft,
    files: PasswordFiles,
    /// Notes that apply to all users of a group.
    caveats: BTreeSet<(String, Severity, &'static str)>,
}

impl<'a> Import<'a> {
    /// Adds a user, or returns the reason why it is left out.
    fn add(&mut self, user: &Record<'_>, mode: Mode) -> Result<(), String> {
        let (authenticator, is_conditional) = self.authenticator(user, mode)?;
        if !is_valid_name(&user.name) {
            return Err("A name must be 1 to 256 bytes long and contain no control characters.".to_owned());
        }
        let is_client_id = authenticator.and_then(|own| own.text_of("user_id_type")) == Some("clientid");
        if is_client_id && user.name.contains('*') {
            return Err("The name is a client ID with a *, which would match other client IDs.".to_owned());
        }
        let credential = credential(user, mode, authenticator)?;
        if self.has_several_groups {
            let line = zwerm_credentials::line(&user.name, &credential)
                .map_err(|error| format!("The name is invalid in a users file: {error}."))?;
            self.files.entry(user.group.clone()).or_default().push_str(&format!("{line}\n"));
            let explanation = "These users can log in only at some listeners, so their passwords are in the users_file of those \
                         listeners. Copy it to every node.";
            self.caveats.insert((user.group.clone(), Severity::Attention, explanation));
        }
        let role = if user.is_superuser { self.superuser_role(&user.group) } else { None };
        let own = self.policy.users.entry(user.name.clone()).or_default();
        own.credentials.extend((!self.has_several_groups).then(|| credential.to_string()));
        own.roles.extend(role.filter(|role| !own.roles.contains(role)));
        if is_client_id {
            own.client_ids = vec![user.name.clone()];
            let explanation = "EMQX identified these clients by their client ID. Now they must also send it as their user name.";
            self.caveats.insert((user.group.clone(), Severity::Attention, explanation));
        }
        if is_conditional {
            own.disabled = true;
            let explanation = "These users are disabled, because a precondition or an earlier authenticator may have rejected them. If \
                         their password is enough, remove `disabled` in policy.toml.";
            self.caveats.insert((user.group.clone(), Severity::Access, explanation));
        }
        Ok(())
    }

    /// Returns the authenticator that checked the user, if it is known, and whether EMQX could reject a correct
    /// password.
    fn authenticator(&mut self, user: &Record<'_>, mode: Mode) -> Result<(Option<&'a Value>, bool), String> {
        let unused = || format!("No MQTT listener checked this table for the group {:?}.", user.group);
        let listener =
            self.listeners.iter().find(|listener| listener.group == user.group).ok_or_else(unused)?;
        let Some(chain) = chain(listener) else {
            let explanation = "Their authenticator is in none of the files. Their passwords are read as EMQX's default, SHA-256 with the \
                         salt as a prefix. Test one of them.";
            self.caveats.insert((user.group.clone(), Severity::Access, explanation));
            return Ok((None, false));
        };
        let wanted = if mode == Mode::Scram { "scram" } else { "password_based" };
        let mut is_conditional = false;
        for authenticator in chain {
            let mechanism = authenticator.text_of("mechanism").unwrap_or_default();
            if mechanism == wanted && is_built_in(authenticator) {
                let has_precondition = authenticator.text_of("precondition").is_some_and(is_on);
                return Ok((Some(authenticator), is_conditional || has_precondition));
            }
            // The other mechanisms pass on credentials that are not of their kind.
            is_conditional |=
                mechanism == wanted || !matches!(mechanism, "password_based" | "scram" | "jwt" | "gssapi");
        }
        Err(unused())
    }

    /// Adds the role of a group's superusers and returns its name. It applies only where the name proves the user's password.
    fn superuser_role(&mut self, group: &str) -> Option<String> {
        let own = self.listeners.iter().filter(|own| own.group == group && !own.skips_authentication());
        let own: Vec<_> = own.collect();
        let location = own.first()?.location();
        let names_by_certificate =
            self.listeners.iter().any(|any| any.mqtt("peer_cert_as_username").is_some());
        let mut clients = ClientMatch::default();
        if self.has_several_groups || names_by_certificate {
            clients.listeners = own.iter().map(|listener| listener.name.clone()).collect();
        }
        let name = if group == GLOBAL { SUPERUSER.to_owned() } else { format!("{SUPERUSER}-{group}") };
        let mut role = Role::default();
        role.add(
            &[AclItem { location, effect: Effect::Allow, action: Action::All, subject: Subject::Everything }],
            &clients,
        );
        self.policy.roles.insert(name.clone(), role);
        Some(name)
    }
}

/// A record of either table.
struct Record<'a> {
    group: String,
    name: String,
    /// The fields between the name and the superuser flag.
    secrets: &'a [Term],
    is_superuser: bool,
}

fn read(row: &[Term]) -> Option<Record<'_>> {
    let [_, id, secrets @ .., is_superuser] = row else { return None };
    let [group, name] = id.tuple()? else { return None };
    let group = group.atom().map(str::to_owned).or_else(|| group.text())?;
    let name = name.text().unwrap_or_else(|| name.to_string());
    Some(Record { group, name, secrets, is_superuser: is_superuser.is_true() })
}

/// Converts the stored password to a credential, or returns the reason why that is impossible.
fn credential(user: &Record<'_>, mode: Mode, method: Option<&Value>) -> Result<Credential, String> {
    let unreadable = |error: zwerm_credentials::CredentialError| {
        format!("The password hash is invalid, so the password must be reset: {error}.")
    };
    let unknown_format = || "The password is not stored in an EMQX 5 format.".to_owned();
    let setting = |path: &str| method.and_then(|method| method.text_of(path));
    if mode == Mode::Scram {
        let [stored_key, server_key, salt] = user.secrets else { return Err(unknown_format()) };
        let keys = [stored_key, server_key, salt].map(Term::bytes);
        let [Some(stored_key), Some(server_key), Some(salt)] = keys else { return Err(unknown_format()) };
        let mechanism = mechanism(setting("algorithm").unwrap_or("sha256")).ok_or_else(unknown_format)?;
        let rounds =
            setting("iteration_count").map_or(Ok(4_096), str::parse).map_err(|_| unknown_format())?;
        return Credential::from_keys(mechanism, rounds, salt, stored_key, server_key).map_err(unreadable);
    }
    let [hash, salt] = user.secrets else { return Err(unknown_format()) };
    let (hash, salt) = hash.text().zip(salt.text()).ok_or_else(unknown_format)?;
    let name = setting("password_hash_algorithm.name").unwrap_or("sha256");
    let format = HashFormat::from_emqx(|key| setting(&format!("password_hash_algorithm.{key}")));
    let format = format.filter(|_| !matches!(name, "md5" | "sha")).ok_or_else(|| unsupported_hash(name))?;
    format.import(&hash, &salt, rand::random()).map_err(unreadable)
}

fn unsupported_hash(name: &str) -> String {
    format!(
        "The password is hashed with {name}, which is not supported. Set a new one with `zwerm ctl user add`."
    )
}

fn mechanism(name: &str) -> Option<Mechanism> {
    match name {
        "sha256" => Some(Mechanism::Sha256),
        "sha512" => Some(Mechanism::Sha512),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::super::hocon;
    use super::*;

    #[test]
    fn passwords_survive_every_supported_hash() {
        let table = [
            (
                "name = sha512, salt_position = suffix",
                "37d41cfe4b83da7a055535812aba28abe42223fbf855b20827863f851d4deae1883cf02478d4b0a0f162a65b13d926f3107684f2f00216b847abcc7dfd20b878",
            ),
            (
                "name = sha256, salt_position = disable",
                "13809668fb436386706f67dcb052ed584a04ba16a8c02a17d66d34c30fceda21",
            ),
            (
                "name = pbkdf2, mac_fun = sha256, iterations = 1000",
                "61813e2775b3e3422f5357e22a528c2b311b26a77bf1a6d8d68782bbd322bcae",
            ),
            (
                "name = pbkdf2, mac_fun = sha512, iterations = 1000",
                "75e9a388278cb2799540a5fc994a43fb015b69fe2a2f49731d7550a3d54f9dbfa2c40ac5608e7a529bdfd796f71bebfec226699935d369b24a49ee688200912a",
            ),
            ("name = plain", "0123pencil"),
            ("name = plain, salt_position = suffix", "pencil0123"),
            ("name = plain, salt_position = disable", "pencil"),
        ];
        let found = |how: &str, hash: &str| {
            let method = hocon::read(&format!("password_hash_algorithm {{{how}}}")).unwrap();
            let secrets = [hash.to_owned(), "0123".to_owned()].map(|text| Term::Binary(text.into()));
            let user =
                Record { group: GLOBAL.into(), name: "a".into(), secrets: &secrets, is_superuser: false };
            credential(&user, Mode::Password, Some(&method))
        };
        for (how, hash) in table {
            let credential = found(how, hash).unwrap();
            assert!(credential.verify(b"pencil") && !credential.verify(b"0123pencil"), "{how}");
        }
        let bcrypt =
            found("name = bcrypt", "$2b$05$abcdefghijklmnopqrstuuHNbAKRhpaujgo33bRWs.NLUTJO3lOy2").unwrap();
        assert!(bcrypt.verify(b"correct horse"));
        for how in ["name = md5", "name = sha", "name = pbkdf2, mac_fun = ripemd160, iterations = 9"] {
            assert!(found(how, "00").unwrap_err().contains("zwerm ctl user add"), "{how}");
        }
        assert!(found("name = sha256", "zz").unwrap_err().contains("the password must be reset"));
    }
}
