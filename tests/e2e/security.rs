//! Authentication, authorization and TLS, for clients, the HTTP API and peers.

mod access;
mod api_tokens;
mod bans;
mod ctl_tls;
mod http_auth;
mod https;
mod peer_auth;
mod policy_file;
mod revocation;
mod tokens;
