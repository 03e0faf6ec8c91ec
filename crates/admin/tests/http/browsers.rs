//! The rules for browsers: reading without a login, cross-site request forgery and DNS rebinding.

use crate::routes::samples;
use crate::server::{READER, start, start_with_token_file};

const SAME_ORIGIN: (&str, &str) = ("sec-fetch-site", "same-origin");

#[tokio::test]
async fn a_local_page_can_read_everything_but_the_access_policy() {
    let node = start().await;
    let with_file = start_with_token_file().await;
    for sample in samples().filter(|sample| sample.role != "none") {
        let is_open = sample.role == "read" && sample.method == "GET" && !sample.route.contains("/access");
        let page = [SAME_ORIGIN, ("x-zwerm", "1")];
        assert_eq!(sample.send(&node, &page).await.status, if is_open { 200 } else { 403 }, "{sample:?}");
        assert_eq!(sample.send(&with_file, &page).await.status, 401, "{sample:?}");
    }
    for host in ["localhost:8080", "LOCALHOST", "127.0.0.2:1", "[::1]:8080"] {
        let caller = node.get("/api/v1/whoami", &[SAME_ORIGIN, ("host", host)]).await.json();
        assert_eq!((&caller["role"], &caller["logged_in"]), (&"read".into(), &false.into()), "{host}");
    }
    let ended = [SAME_ORIGIN, ("cookie", "zwerm_session_c1=ended")];
    assert_eq!(node.get("/api/v1/whoami", &ended).await.json()["logged_in"], false);
    node.stop().await;
    with_file.stop().await;
}

#[tokio::test]
async fn other_pages_cannot_read() {
    let node = start().await;
    for headers in [
        &[("sec-fetch-site", "cross-site")][..],
        &[("sec-fetch-site", "same-site")],
        &[("sec-fetch-site", "none")],
        &[("origin", "null")],
        &[SAME_ORIGIN, ("host", "rebound.example:8080")],
        &[SAME_ORIGIN, ("host", "localhost.rebound.example")],
        &[SAME_ORIGIN, ("host", "10.0.0.7")],
    ] {
        node.get("/api/v1/clients", headers).await.assert_error(403, "browser request denied");
    }
    node.get("/api/v1/clients", &[SAME_ORIGIN, ("via", "1.1 proxy")]).await.assert_error(403, "proxied");
    node.stop().await;
}

/// Over plain HTTP, the GET request of a rebound site has neither Origin nor Sec-Fetch-Site, and can set its own User-Agent.
#[tokio::test]
async fn dns_rebinding_reaches_no_protected_route() {
    let node = start().await;
    let rebound = ("host", "rebound.example:8080");
    for sample in samples().filter(|sample| sample.role != "none") {
        if sample.method != "GET" {
            let reply = sample.send(&node, &[rebound, ("origin", "http://rebound.example:8080")]).await;
            reply.assert_error(403, "browser request denied");
        } else {
            // Neither the presence nor the absence of a header makes a request count as that of a program.
            for headers in [
                &[rebound, ("user-agent", "curl"), ("accept-encoding", "gzip"), ("accept-language", "")][..],
                &[rebound, ("user-agent", "curl"), ("accept-encoding", "gzip")],
                &[rebound, ("sec-fetch-mode", "cors")],
                &[rebound],
                &[("host", "this-machine")],
            ] {
                sample.send(&node, headers).await.assert_error(403, "DNS rebinding");
            }
        }
    }
    assert_eq!(node.get("/api/v1/clients", &[rebound, READER[0]]).await.status, 200);
    assert_eq!(node.get("/api/v1/access", &[("host", "localhost:8080")]).await.status, 200);
    assert_eq!(node.call("POST", "/api/v1/node/drain", &[("host", "this-machine")], "").await.status, 200);
    node.stop().await;
}

#[tokio::test]
async fn a_cookie_alone_changes_nothing() {
    let node = start().await;
    let cookie = node.login("token", "zwerm_admin").await;
    let cookie = ("cookie", cookie.as_str());
    for sample in samples().filter(|sample| sample.method != "GET") {
        sample.send(&node, &[cookie, SAME_ORIGIN]).await.assert_error(403, "X-Zwerm: 1");
    }
    assert_eq!(node.get("/api/v1/access", &[cookie, SAME_ORIGIN]).await.status, 200);
    // A page on another port of the same host gets the cookie sent along.
    node.get("/api/v1/access", &[cookie, ("sec-fetch-site", "same-site")])
        .await
        .assert_error(403, "same origin");
    let preflight = [("origin", "http://localhost:3000"), ("access-control-request-headers", "x-zwerm")];
    let reply = node.call("OPTIONS", "/api/v1/publish", &preflight, "").await;
    assert_eq!((reply.status, reply.header("access-control-allow-origin")), (405, ""));
    node.stop().await;
}
