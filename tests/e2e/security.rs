//! Authentication, authorization and TLS, for clients, the HTTP API and peers.

mod access;
mod api_tokens;
mod backends;
mod bans;
mod ctl_tls;
mod http_auth;
mod http_authorization;
mod https;
mod peer_auth;
mod policy_file;
mod postgres_auth;
mod revocation;
mod revocation_lists;
mod tenants;
mod tokens;
