//! Tests of query and request templates.

use super::*;

fn render(settings: RequestSettings<'_>, purpose: Purpose, user: &str) -> Option<Request> {
    RequestTemplate::parse(&settings, purpose).unwrap().render(&|variable| match variable {
        Variable::Username => Some(user.to_owned()),
        Variable::Password | Variable::ClientId | Variable::Topic => Some("x".to_owned()),
        Variable::Acc => Some("4".to_owned()),
        _ => None,
    })
}

fn to(url: &str) -> RequestSettings<'_> {
    RequestSettings { url, ..RequestSettings::default() }
}

#[test]
fn placeholders_become_parameters_only_outside_strings_and_comments() {
    let text = r#"SELECT 'd/${clientid};', E'\'$1', $é$;$1$é$ /* ${x} */WHERE a = ${username} OR b = "${username}"; -- it's"#;
    let query = Query::parse(text, QueryFormat::Emqx, Purpose::AclRows).unwrap();
    assert_eq!(query.sql, r"SELECT 'd/${clientid};', E'\'$1', $é$;$1$é$  WHERE a = $1 OR b = $2");
    assert_eq!(query.parameters, [Variable::Username, Variable::Username]);
    let query = Query::parse("SELECT f($2, $1::uuid, $2)", QueryFormat::GoAuth, Purpose::AclRows).unwrap();
    assert_eq!(query.sql, "SELECT f($1, $2::uuid, $1)");
    assert_eq!(query.parameters, [Variable::Acc, Variable::Username]);
}

#[test]
fn placeholders_that_bind_nothing_are_reported() {
    use QueryFormat::{Emqx, GoAuth};
    for (value, format, purpose, expected) in [
        ("'%u'", Emqx, Purpose::Login, Some("write ${username}")),
        ("'%c'", Emqx, Purpose::AclRows, Some("write ${clientid}")),
        ("'$1'", GoAuth, Purpose::Login, Some("remove the quotes")),
        ("'%u'", GoAuth, Purpose::Login, Some("write $1")),
        ("'a/${username}'", Emqx, Purpose::Login, Some("remove the quotes")),
        ("'a/${username}'", Emqx, Purpose::AclRows, None),
        ("'%u'", GoAuth, Purpose::AclRows, None),
        ("'%user%'", Emqx, Purpose::Login, None),
    ] {
        let unbound = Query::parse(&format!("SELECT {value}"), format, purpose).unwrap().unbound;
        assert!(
            expected.map_or(unbound.is_none(), |part| unbound.as_ref().unwrap().contains(part)),
            "{value}: {unbound:?}"
        );
    }
    assert!(to("http://a/users/%u?b=%20").unbound().unwrap().contains("write ${username}"));
    assert_eq!(to("http://a/%c3%a9").unbound(), None);
}

#[test]
fn queries_that_cannot_be_bound_are_rejected() {
    for (text, format, expected) in [
        (" ; ", QueryFormat::Emqx, "is empty"),
        ("SELECT 1; SELECT 2", QueryFormat::Emqx, "one SQL statement"),
        ("SELECT 'a", QueryFormat::Emqx, "not closed"),
        ("SELECT '${username}'", QueryFormat::Emqx, "remove the quotes"),
        ("SELECT ${topic}", QueryFormat::Emqx, "unsupported placeholder ${topic}"),
        ("SELECT $1", QueryFormat::Emqx, "set format"),
        ("SELECT $2", QueryFormat::GoAuth, "unsupported placeholder $2"),
        ("SELECT ${username}", QueryFormat::GoAuth, "has $1"),
    ] {
        let problem = Query::parse(text, format, Purpose::Login).unwrap_err();
        assert!(problem.contains(expected), "{text}: {problem}");
    }
}

#[test]
fn the_response_mode_selects_the_default_fields() {
    let body = |settings, purpose| render(settings, purpose, "a\"&").unwrap().body;
    assert_eq!(
        body(to("http://h"), Purpose::Login),
        r#"{"username":"a\"&","password":"x","clientid":"x","peerhost":null,"cert_common_name":null}"#
    );
    let go_auth = RequestSettings { response: ResponseMode::Text, method: Method::Get, ..to("http://h") };
    assert_eq!(body(go_auth, Purpose::Topic), r#"{"username":"a\"&","clientid":"x","topic":"x","acc":4}"#);
    let form = RequestSettings { encoding: Encoding::Form, ..go_auth };
    assert_eq!(body(form, Purpose::Topic), "username=a%22%26&clientid=x&topic=x&acc=4");
    assert_eq!(body(form, Purpose::Superuser), "username=a%22%26");
}

#[test]
fn values_cannot_change_the_structure_of_a_url() {
    let get = RequestSettings { method: Method::Get, ..to("http://h/u/${username}?n=${username}") };
    let url = |settings, user: &str| render(settings, Purpose::Login, user).map(|request| request.url);
    assert_eq!(url(get, "a/?#& %").unwrap(), "http://h/u/a%2F%3F%23%26%20%25?n=a%2F%3F%23%26%20%25");
    let body = ["p=${password}${peerhost}".to_owned()];
    assert_eq!(url(RequestSettings { body: &body, ..get }, "a..b").unwrap(), "http://h/u/a..b?n=a..b&p=x");
    for user in ["", ".", "..", "../admin", "..\\admin", &"a".repeat(9_000)] {
        assert_eq!(url(get, user), None, "{user}");
    }
    for url in ["http://${username}/a", "http://h${username}", "http://h:${clientid}/"] {
        assert!(RequestTemplate::parse(&to(url), Purpose::Login).is_err(), "{url}");
    }
}

#[test]
fn values_cannot_change_the_structure_of_headers() {
    let headers = ["X-User: ${username}".to_owned(), "Content-Type: text/json".to_owned()];
    let settings = RequestSettings { headers: &headers, ..to("http://h") };
    let sent = render(settings, Purpose::Login, "${password}").unwrap().headers;
    assert_eq!(sent, [("x-user".into(), "${password}".into()), ("content-type".into(), "text/json".into())]);
    for user in ["a\r\nX-Admin: 1", "a\u{7f}", "admin ", &"a".repeat(9_000)] {
        assert!(render(settings, Purpose::Login, user).is_none(), "{user}");
    }
}
