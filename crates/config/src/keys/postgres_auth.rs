//! The keys of `[auth.postgres]`.

use super::key::{Key, key, within};
use crate::Config;

pub(super) const KEYS: &[Key<Config>] = &[
    key(
        "url",
        |c| &mut c.auth.postgres.url,
        "The database, as `postgres://USER@HOST:5432/DATABASE`, without a password. TLS is required and the \
         server's certificate is verified, unless the URL has `sslmode=disable`. `sslmode=verify-ca` skips the \
         check of the host name. Of several hosts, the first that accepts the connection is used.",
    ),
    key(
        "password_file",
        |c| &mut c.auth.postgres.password_file,
        "File with the password of the database user. This file, `ca`, `cert` and `key` are read for each new \
         connection.",
    ),
    key(
        "ca",
        |c| &mut c.auth.postgres.ca,
        "PEM file with the CAs that sign the server's certificate. The default is the system's trust store.",
    ),
    key("cert", |c| &mut c.auth.postgres.cert, "PEM file with a client certificate for the database."),
    key("key", |c| &mut c.auth.postgres.key, "PEM file with the private key for `cert`."),
    within(
        1,
        256,
        &key(
            "pool_size",
            |c| &mut c.auth.postgres.pool_size,
            "The maximum number of connections from this node to the database.",
        ),
    ),
    within(
        1,
        10,
        &key(
            "timeout",
            |c| &mut c.auth.postgres.timeout,
            "The timeout, in seconds, for connecting and for each query. If it expires, the client is rejected \
             (0x88; 3.x: 3).",
        ),
    ),
    key(
        "listeners",
        |c| &mut c.auth.postgres.listeners,
        "The names of the listeners whose clients use the database. An empty list means all listeners.",
    ),
    key(
        "format",
        |c| &mut c.auth.postgres.format,
        "The conventions of the queries. `emqx` has the placeholders `${username}`, `${clientid}`, \
         `${peerhost}` and `${cert_common_name}`, and also `${password}` in `login_query` and \
         `${client_attrs.NAME}` in `acl_query`. `go-auth` (mosquitto-go-auth) has `$1` for the user name, and \
         `$2` for `acc` in `acl_query`. All are bound as parameters.",
    ),
    key(
        "login_query",
        |c| &mut c.auth.postgres.login_query,
        "The query for a user who is neither in the users file nor in the cluster. With `emqx`, it returns \
         `password_hash`, and optionally `salt` and `is_superuser`. With `go-auth`, it returns the hash under \
         any name. An optional column `roles` has role names, as an array or separated by commas. If there is \
         no row, `auth.http` decides.",
    ),
    key(
        "superuser_query",
        |c| &mut c.auth.postgres.superuser_query,
        "With `go-auth`: a query that returns a positive integer if the user may do everything.",
    ),
    key(
        "acl_query",
        |c| &mut c.auth.postgres.acl_query,
        "The query for the ACL rows of every client of `listeners`, however it logged in. With `emqx`, it \
         returns `permission`, `action` and `topic`, and optionally `qos` and `retain`. With `go-auth`, each \
         row is one allowed filter.",
    ),
    key(
        "acl_no_match",
        |c| &mut c.auth.postgres.acl_no_match,
        "With `acl_query`: whether an operation that no row matches is denied, or continues to \
         `auth.http.acl_url` and the roles.",
    ),
    key(
        "acl_strict_wildcards",
        |c| &mut c.auth.postgres.acl_strict_wildcards,
        "With `acl_query` in EMQX's format: whether a row that allows `#` excludes the topics that begin with `$`, as \
         in EMQX 5.8.2 and later.",
    ),
    within(
        1,
        86_400,
        &key(
            "acl_refresh",
            |c| &mut c.auth.postgres.acl_refresh,
            "The interval, in seconds, at which the ACL rows and superuser flags of connected clients are reloaded. \
             During an outage, they keep their last rows.",
        ),
    ),
    key(
        "password_hash",
        |c| &mut c.auth.postgres.hash.algorithm,
        "How passwords are stored. `auto` accepts hashes that name their scheme: bcrypt, argon2id, both PBKDF2 \
         forms of mosquitto-go-auth, and those of a users file. The other values are EMQX's algorithms, whose \
         digests and keys are hexadecimal.",
    ),
    key(
        "salt_position",
        |c| &mut c.auth.postgres.hash.salt_position,
        "For `plain`, `md5` and the `sha` digests: where the column `salt` is added to the password.",
    ),
    key(
        "salt_encoding",
        |c| &mut c.auth.postgres.hash.salt_encoding,
        "For hashes that begin with `PBKDF2$`: whether the salt is base64 or literal text, as in \
         mosquitto-go-auth's `hasher_salt_encoding`.",
    ),
    key(
        "pbkdf2_mac",
        |c| &mut c.auth.postgres.hash.pbkdf2_mac,
        "With `password_hash = \"pbkdf2\"`: the hash function.",
    ),
    within(
        1,
        10_000_000,
        &key(
            "pbkdf2_iterations",
            |c| &mut c.auth.postgres.hash.pbkdf2_iterations,
            "With `password_hash = \"pbkdf2\"`: the iteration count.",
        ),
    ),
    within(
        1,
        512,
        &key(
            "pbkdf2_length",
            |c| &mut c.auth.postgres.hash.pbkdf2_length,
            "With `password_hash = \"pbkdf2\"`: the key length in bytes. The default is the length of the digest.",
        ),
    ),
];
