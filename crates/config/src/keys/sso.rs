//! The keys of `[http.sso]`.

use super::key::{Key, key};
use crate::Config;

pub(super) const KEYS: &[Key<Config>] = &[
    key(
        "keys",
        |c| &mut c.http.sso.keys,
        "The public keys that verify ID tokens: the provider's `jwks_uri`, or a file with a JWKS or PEM. They are \
         reloaded like `auth.jwt.keys`.",
    ),
    key(
        "ca",
        |c| &mut c.http.sso.ca,
        "With an `https://` URL in `keys`: PEM file with the CAs that sign that server's certificate. The default is \
         the system's trust store.",
    ),
    key("issuer", |c| &mut c.http.sso.issuer, "The exact value of `iss`."),
    key(
        "audience",
        |c| &mut c.http.sso.audience,
        "The accepted values of `aud`, usually the client ID of the proxy. `[auth.jwt]` must not accept them from the \
         same issuer.",
    ),
    key(
        "user",
        |c| &mut c.http.sso.user,
        "The claim that names the person in the dashboard and the audit log. In this key and `groups`, dots select \
         fields of nested objects.",
    ),
    key(
        "groups",
        |c| &mut c.http.sso.groups,
        "The claim that contains the person's groups, as a list, or as a string with one group. The person gets the \
         highest role that one of them has, and no access if none has a role.",
    ),
    key("read_groups", |c| &mut c.http.sso.read_groups, "The groups that have the role `read`."),
    key("operate_groups", |c| &mut c.http.sso.operate_groups, "The groups that have the role `operate`."),
    key("admin_groups", |c| &mut c.http.sso.admin_groups, "The groups that have the role `admin`."),
    key(
        "logout_url",
        |c| &mut c.http.sso.logout_url,
        "The path or URL that ends a browser's session with the proxy. The dashboard opens it to log out, and to \
         replace a token that was rejected.",
    ),
];
