//! Authentication: users, credentials, password verification, SCRAM and JWTs.
//!
//! The crate is independent of MQTT and performs no I/O; time and randomness are arguments. Passwords are stored only
//! as hashes. Start at [`Users`], [`PasswordVerifier`], [`Exchange`] and [`token`].

pub mod backend;
mod credential;
mod hash_format;
mod hash_function;
mod imported;
mod keys;
mod mechanism;
mod passwords;
mod scram;
pub mod text;
pub mod token;
mod users;

pub use credential::{Credential, CredentialError, ITERATIONS, MAX_ITERATIONS, MIN_ITERATIONS, SALT_BYTES};
pub use hash_format::{HashAlgorithm, HashFormat, SaltEncoding, SaltPosition};
pub use hash_function::HashFunction;
pub use imported::hexadecimal;
pub use keys::Keys;
pub use mechanism::Mechanism;
pub use passwords::{LoginAttempt, PasswordVerifier, Secret};
pub use scram::{Exchange, NONCE_BYTES, ScramError, Step};
pub use users::{MAX_NAME, NameError, Users, UsersError, line, prepared_name, same_name};
