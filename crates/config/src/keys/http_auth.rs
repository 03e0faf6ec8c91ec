//! The keys of `[auth.http]`.

use super::key::{Key, key, within};
use crate::Config;

pub(super) const KEYS: &[Key<Config>] = &[
    key(
        "url",
        |c| &mut c.auth.http.login.url,
        "The URL to which login requests are sent. Use `https://`, because the requests contain passwords. Its \
         path and query may contain [placeholders](../guides/http-authentication.md#request-templates). \
         `zwerm serve --check` prints URLs in full, so put secrets in `token_file` or `headers`.",
    ),
    within(
        1,
        10,
        &key(
            "timeout",
            |c| &mut c.auth.http.timeout,
            "The request timeout in seconds. If no response arrives in time, the client is rejected (0x88; 3.x: 3).",
        ),
    ),
    within(
        0,
        86_400,
        &key(
            "cache",
            |c| &mut c.auth.http.cache,
            "Seconds for which a login response, including a denial, is cached, but never beyond its `expire_at`. 0 \
             disables the cache.",
        ),
    ),
    key(
        "token_file",
        |c| &mut c.auth.http.token_file,
        "File with a secret that is sent to the backend as `Authorization: Bearer`. The file is read for each \
         request.",
    ),
    key(
        "ca",
        |c| &mut c.auth.http.ca,
        "With `https://`: PEM file with the CAs that sign the backend's certificate. It is read at startup. The \
         default is the system's trust store.",
    ),
    key(
        "listeners",
        |c| &mut c.auth.http.listeners,
        "The names of the listeners whose clients use the service. An empty list means all listeners.",
    ),
    key(
        "response",
        |c| &mut c.auth.http.response,
        "How the service reports a decision. `emqx` reads the field `result`. The others are the modes of \
         mosquitto-go-auth, and require a 2xx status and nothing else (`status`), the body `ok` (`text`), or \
         `\"ok\": true` (`json`). They also select its request fields, and authorize deliveries.",
    ),
    key(
        "method",
        |c| &mut c.auth.http.login.method,
        "The method of login and superuser requests. With `get` and `response = \"emqx\"`, the fields are \
         appended to the query.",
    ),
    key(
        "encoding",
        |c| &mut c.auth.http.login.encoding,
        "The format of the body of login and superuser requests.",
    ),
    key(
        "headers",
        |c| &mut c.auth.http.login.headers,
        "Additional headers of login and superuser requests, such as `[\"X-Client: ${clientid}\"]`.",
    ),
    key(
        "body",
        |c| &mut c.auth.http.login.body,
        "The fields of a login request, such as `[\"user=${username}\", \"secret=${password}\"]`. An empty list \
         selects the default fields.",
    ),
    key(
        "superuser_url",
        |c| &mut c.auth.http.superuser_url,
        "For mosquitto-go-auth services: the URL that is asked, before `acl_url`, whether a user may do \
         everything.",
    ),
    key(
        "acl_url",
        |c| &mut c.auth.http.acl.url,
        "The URL that [authorizes each topic](../guides/http-authorization.md), for every client of \
         `listeners`, however it logged in. It does not require `url`.",
    ),
    key("acl_method", |c| &mut c.auth.http.acl.method, "Like `method`, for `acl_url`."),
    key("acl_encoding", |c| &mut c.auth.http.acl.encoding, "Like `encoding`, for `acl_url`."),
    key("acl_headers", |c| &mut c.auth.http.acl.headers, "Like `headers`, for `acl_url`."),
    key(
        "acl_body",
        |c| &mut c.auth.http.acl.body,
        "Like `body`, for `acl_url`, such as `[\"user=${username}\", \"topic=${topic}\", \
         \"action=${action}\"]`.",
    ),
    within(
        0,
        86_400,
        &key(
            "acl_cache",
            |c| &mut c.auth.http.acl_cache,
            "Seconds for which a decision about a topic, including a denial, is cached. 0 disables the cache.",
        ),
    ),
    within(
        1,
        1_000_000,
        &key(
            "acl_cache_size",
            |c| &mut c.auth.http.acl_cache_size,
            "The maximum number of topics for which one client's decisions are cached. Beyond 256 each, the clients of a \
             node share room for one million.",
        ),
    ),
    within(
        1,
        3_600,
        &key(
            "acl_wait",
            |c| &mut c.auth.http.acl_wait,
            "Seconds for which a packet waits while the service fails. It is then rejected (0x80). An MQTT 3.x \
             publisher is disconnected without an acknowledgment.",
        ),
    ),
    within(
        400,
        499,
        &key(
            "acl_deny_statuses",
            |c| &mut c.auth.http.acl_deny_statuses,
            "The 4xx statuses with which `acl_url` and `superuser_url` deny, such as `[403]`. All others are then \
             failures. With an empty list, a status other than 403 [has to be \
             confirmed](../guides/http-authorization.md#a-4xx-status-without-a-decision).",
        ),
    ),
];
