//! Interprets the HTTP service's responses the way EMQX or mosquitto-go-auth does. Start at [`ServiceResponse::decision`].

use std::sync::Arc;

use serde_json::{Map, Value};
use zwerm_access::{Action, Effect, Rule};
use zwerm_broker::{Decision, Grant};
use zwerm_credentials::backend::ResponseMode;

use crate::tokens::rules_of;

const FORM: &str = "application/x-www-form-urlencoded";

/// A larger `expire_at` is a time in milliseconds, which would otherwise never expire.
const MAX_EXPIRE_AT: u64 = 800_000_000_000;

/// An HTTP response of the authentication service.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ServiceResponse {
    /// The HTTP status code.
    pub status: u16,
    /// The `Content-Type` header, if there is one.
    pub content_type: Option<String>,
    /// The whole body.
    pub body: Vec<u8>,
}

/// The service's decision about a login.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum AuthDecision {
    /// The password is wrong, or the service does not know the name.
    Deny,
    /// It is denied, but the service may be broken. `is_repeat` is whether the same credentials have just got that answer.
    Doubtful { is_repeat: bool },
    /// The client may connect with these permissions, until this Unix time in seconds.
    Allow(Arc<Grant>, Option<u64>),
}

/// What one response says about an operation, or about a superuser.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum TopicReply {
    /// The service itself has made this decision.
    Decided(Decision),
    /// This status always denies, although an expired token can cause it too.
    Forbidden(u16),
    /// Services deny with this status and no decision in the body, but a proxy sends the same while the service is away.
    Doubtful(u16),
}

impl AuthDecision {
    /// Interprets a response.
    ///
    /// # Errors
    /// The response is not a decision about the client: the service failed, is overloaded, or sent an invalid body.
    pub(super) fn from_response(response: &ServiceResponse, mode: ResponseMode) -> Result<Self, String> {
        if mode == ResponseMode::Emqx && response.status == 200 {
            return Self::from_fields(&response.fields()?);
        }
        Ok(if response.decision(mode)? == Decision::Allow {
            Self::Allow(Arc::default(), None)
        } else {
            Self::Deny
        })
    }

    /// Whether this is an admission whose `expire_at` has passed at this Unix time in seconds.
    pub(super) fn is_expired(&self, now_s: u64) -> bool {
        matches!(self, Self::Allow(_, Some(until_s)) if *until_s <= now_s)
    }

    fn from_fields(fields: &Map<String, Value>) -> Result<Self, String> {
        let field = |name: &str| fields.get(name).unwrap_or(&Value::Null);
        if field("result") != "allow" {
            return Ok(Self::Deny);
        }
        let rules = if is_true(field("is_superuser")) {
            let all = Rule::new(Effect::Allow, Action::All, []).map_err(|error| error.to_string())?;
            vec![Arc::new(all)]
        } else {
            rules_of(field("acl")).ok_or("invalid acl in the response: expected one of EMQX's forms")?
        };
        let attributes = field("client_attrs").as_object().into_iter().flatten();
        let attributes =
            attributes.filter_map(|(name, value)| Some((name.clone(), value.as_str()?.to_owned()))).collect();
        // EMQX ignores `roles`, so a service written for it may use that name for something else.
        let roles = field("roles").as_array().map_or(std::slice::from_ref(field("roles")), Vec::as_slice);
        let roles = roles.iter().filter_map(Value::as_str).map(str::to_owned).collect();
        Ok(Self::Allow(Arc::new(Grant { rules, roles, attributes }), expiry(field("expire_at"))?))
    }
}

impl ServiceResponse {
    /// Returns the decision in the response, or the reason why it has none.
    pub(super) fn decision(&self, mode: ResponseMode) -> Result<Decision, String> {
        let is_allowed = match (self.status, mode) {
            (200, ResponseMode::Emqx) => match self.fields()?.get("result").and_then(Value::as_str) {
                Some("allow") => true,
                Some("deny") => false,
                Some("ignore") => return Ok(Decision::Ignore),
                _ => return Err("invalid result in the response: expected allow, deny or ignore".to_owned()),
            },
            (204, ResponseMode::Emqx) | (200..=299, ResponseMode::Status) => true,
            (200..=299, ResponseMode::Text) => self.body == b"ok",
            (200..=299, ResponseMode::Json) => match self.ok_field() {
                Some(Value::Bool(is_ok)) => is_ok,
                Some(Value::Null) => false,
                _ => return Err("invalid response body: expected a JSON object with a Boolean ok".to_owned()),
            },
            (status @ 300..=399, _) => {
                return Err(format!(
                    "the service returned status {status}: configure the redirect's target as the URL"
                ));
            }
            // A timeout or a rate limit is not the client's fault, so it must not count as a denial.
            (status @ 400..=499, _) if !matches!(status, 408 | 429) => false,
            (status, _) => return Err(format!("the service returned status {status}")),
        };
        Ok(if is_allowed { Decision::Allow } else { Decision::Deny })
    }

    /// Interprets a response of `acl_url` or `superuser_url`. Unless `deny_statuses` is empty, no other 4xx status denies.
    pub(super) fn topic_reply(
        &self,
        mode: ResponseMode,
        deny_statuses: &[u16],
    ) -> Result<TopicReply, String> {
        if deny_statuses.contains(&self.status) {
            return Ok(TopicReply::Forbidden(self.status));
        }
        if !deny_statuses.is_empty() && (400..500).contains(&self.status) {
            return Err(format!(
                "the service returned status {}, which is not in acl_deny_statuses",
                self.status
            ));
        }
        let decision = self.decision(mode)?;
        // With `text`, every body other than `ok` denies, so only the status can cast doubt on it.
        let may_be_bare = self.status >= 400 || mode == ResponseMode::Json;
        Ok(match self.status {
            _ if decision != Decision::Deny || !may_be_bare || self.denies_in_body(mode) => {
                TopicReply::Decided(decision)
            }
            403 => TopicReply::Forbidden(403),
            status => TopicReply::Doubtful(status),
        })
    }

    /// Returns whether the body has a denial, which a proxy would not write.
    fn denies_in_body(&self, mode: ResponseMode) -> bool {
        match mode {
            ResponseMode::Emqx => {
                self.fields().is_ok_and(|fields| fields.get("result").is_some_and(|result| result == "deny"))
            }
            ResponseMode::Json => self.ok_field() == Some(Value::Bool(false)),
            ResponseMode::Status | ResponseMode::Text => false,
        }
    }

    /// Returns the status of a denial that has no decision in its body, and could therefore come from anything.
    pub(super) fn bare_status(&self, mode: ResponseMode) -> Option<u16> {
        let lacks_result = || self.fields().is_ok_and(|fields| !fields.contains_key("result"));
        (self.status >= 400 || (mode == ResponseMode::Emqx && self.status == 200 && lacks_result()))
            .then_some(self.status)
    }

    /// Returns the field `ok` of a JSON object, or null if it has none. Go ignores the case of field names, so services also
    /// send `Ok`.
    fn ok_field(&self) -> Option<Value> {
        let fields: Map<String, Value> = serde_json::from_slice(&self.body).ok()?;
        let field =
            fields.into_iter().find(|(name, value)| name.eq_ignore_ascii_case("ok") && !value.is_null());
        Some(field.map_or(Value::Null, |(_, value)| value))
    }

    /// The fields of the body, which is a JSON object unless the content type declares a form.
    fn fields(&self) -> Result<Map<String, Value>, String> {
        let media_type = self.content_type.as_deref().and_then(|header| header.split(';').next());
        let is_form = media_type.is_some_and(|media_type| media_type.trim().eq_ignore_ascii_case(FORM));
        // Some services label JSON as a form. Its strings must not be mistaken for form fields.
        if is_form && !self.body.trim_ascii_start().starts_with(b"{") {
            let pairs = form_urlencoded::parse(self.body.trim_ascii_end());
            return Ok(pairs.map(|(name, value)| (name.into_owned(), value.into_owned().into())).collect());
        }
        // The parser's message can quote the body, which can contain the password.
        serde_json::from_slice(&self.body)
            .map_err(|_| format!("invalid response body: expected a JSON object, or the content type {FORM}"))
    }
}

/// EMQX takes `true` and positive integers as true, with or without quotes, and everything else as false.
pub(crate) fn is_true(value: &Value) -> bool {
    match value {
        Value::Bool(flag) => *flag,
        Value::Number(number) => number.as_u64().is_some_and(|number| number > 0),
        Value::String(text) => text == "true" || text.parse::<u64>().is_ok_and(|number| number > 0),
        _ => false,
    }
}

fn expiry(value: &Value) -> Result<Option<u64>, String> {
    if value.is_null() {
        return Ok(None);
    }
    let seconds = value.as_i64().map(|seconds| u64::try_from(seconds).unwrap_or(0));
    let seconds = seconds.filter(|seconds| *seconds <= MAX_EXPIRE_AT);
    seconds.map(Some).ok_or_else(|| "invalid expire_at in the response: expected Unix time in seconds".into())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(status: u16, content_type: &str, body: &str) -> Result<AuthDecision, String> {
        AuthDecision::from_response(
            &ServiceResponse { status, content_type: Some(content_type.into()), body: body.into() },
            ResponseMode::Emqx,
        )
    }

    fn json(body: &str) -> Result<AuthDecision, String> {
        read(200, "application/json", body)
    }

    fn is_superuser(answer: Result<AuthDecision, String>) -> bool {
        let Ok(AuthDecision::Allow(grant, None)) = answer else { panic!("{answer:?}") };
        grant.rules.iter().any(|rule| rule.to_string() == "allow all")
    }

    #[test]
    fn each_response_mode_distinguishes_denials_from_failures() {
        use Decision::{Allow, Deny, Ignore};
        use ResponseMode::{Emqx, Json, Status, Text};
        for (mode, status, body, expected) in [
            (Emqx, 200, r#"{"result":"allow"}"#, Some(Allow)),
            (Emqx, 200, r#"{"result":"deny"}"#, Some(Deny)),
            (Emqx, 200, r#"{"result":"ignore"}"#, Some(Ignore)),
            (Emqx, 200, "{}", None),
            (Status, 201, "no", Some(Allow)),
            (Status, 429, "", None),
            (Text, 200, "ok", Some(Allow)),
            (Text, 204, "", Some(Deny)),
            (Text, 403, "ok", Some(Deny)),
            (Text, 500, "ok", None),
            (Json, 200, r#"{"Ok":true}"#, Some(Allow)),
            (Json, 200, r#"{"ok":false}"#, Some(Deny)),
            (Json, 200, r#"{"error":"no"}"#, Some(Deny)),
            (Json, 200, r#"{"ok":"true"}"#, None),
            (Json, 200, "ok", None),
        ] {
            let response = ServiceResponse { status, content_type: None, body: body.into() };
            assert_eq!(response.decision(mode).ok(), expected, "{mode:?} {status} {body}");
        }
    }

    #[test]
    fn only_403_or_the_body_makes_a_4xx_status_a_certain_denial() {
        use ResponseMode::{Emqx, Json, Status, Text};
        use TopicReply::{Decided, Doubtful, Forbidden};
        let denied = Some(Decided(Decision::Deny));
        for (mode, status, body, expected) in [
            (Emqx, 401, r#"{"result":"deny"}"#, denied),
            (Emqx, 401, r#"{"result":"allow"}"#, Some(Doubtful(401))),
            (Emqx, 403, "", Some(Forbidden(403))),
            (Emqx, 404, "404 page not found", Some(Doubtful(404))),
            (Emqx, 429, r#"{"result":"deny"}"#, None),
            (Emqx, 500, r#"{"result":"deny"}"#, None),
            (Status, 400, "", Some(Doubtful(400))),
            (Status, 408, "", None),
            (Text, 200, "no", denied),
            (Text, 404, "no", Some(Doubtful(404))),
            (Json, 200, r#"{"ok":true}"#, Some(Decided(Decision::Allow))),
            (Json, 200, r#"{"message":"no route"}"#, Some(Doubtful(200))),
            (Json, 401, r#"{"Ok":false}"#, denied),
            (Json, 404, r#"{"message":"no route"}"#, Some(Doubtful(404))),
        ] {
            let response = ServiceResponse { status, content_type: None, body: body.into() };
            assert_eq!(response.topic_reply(mode, &[]).ok(), expected, "{mode:?} {status} {body}");
        }
    }

    #[test]
    fn json_fields_become_a_grant() {
        assert_eq!(json(r#"{"result":"allow"}"#), Ok(AuthDecision::Allow(Arc::default(), None)));
        let all = r#"{"result":"allow","is_superuser":false,"expire_at":7,"client_attrs":{"site":"hall","floor":2},
                      "roles":["plant",{"id":1}],"acl":[{"permission":"deny","action":"all","topic":"t/3"}],"more":1}"#;
        let Ok(AuthDecision::Allow(grant, Some(7))) = json(all) else { panic!("{all}") };
        assert_eq!(grant.rules[0].to_string(), "deny all t/3");
        assert_eq!(grant.roles, ["plant"]);
        assert_eq!(grant.attributes, [("site".to_owned(), "hall".to_owned())]);
    }

    #[test]
    fn any_result_other_than_allow_is_a_failed_login() {
        for body in [
            r#"{"result":"deny","acl":7,"is_superuser":0,"expire_at":"x"}"#,
            r#"{"result":"ignore"}"#,
            r#"{"result":"Allow"}"#,
            r#"{"result":true}"#,
            "{}",
        ] {
            assert_eq!(json(body), Ok(AuthDecision::Deny), "{body}");
        }
    }

    #[test]
    fn the_status_decides_before_the_body() {
        let with_status =
            |status| read(status, "application/json", r#"{"result":"allow","is_superuser":true}"#);
        assert_eq!(with_status(204), Ok(AuthDecision::Allow(Arc::default(), None)));
        for status in [400, 401, 403, 404] {
            assert_eq!(with_status(status), Ok(AuthDecision::Deny), "{status}");
        }
        for status in [201, 302, 408, 429, 500, 503] {
            assert!(with_status(status).unwrap_err().contains(&status.to_string()));
        }
    }

    #[test]
    fn a_form_is_read_only_if_it_is_declared() {
        let form = |body| read(200, "Application/X-WWW-Form-Urlencoded; charset=utf-8", body);
        assert!(!is_superuser(form("result=allow\n")));
        assert!(is_superuser(form("is_superuser=true&result=%61llow")));
        assert_eq!(form("result=deny"), Ok(AuthDecision::Deny));
        assert_eq!(form(r#"{"result":"deny","user":"&result=allow&"}"#), Ok(AuthDecision::Deny));
        assert!(read(200, "text/html", "result=allow").is_err());
        assert!(!is_superuser(read(200, "text/plain", r#"{"result":"allow"}"#)));
    }

    #[test]
    fn is_superuser_has_the_spellings_of_emqx() {
        let with =
            |value: &str| is_superuser(json(&format!(r#"{{"result":"allow","is_superuser":{value}}}"#)));
        for value in ["true", "1", "2", r#""true""#, r#""1""#, r#""10""#] {
            assert!(with(value), "{value}");
        }
        for value in ["false", "0", "-1", "1.5", "null", "[]", r#""""#, r#""0""#, r#""false""#, r#""yes""#] {
            assert!(!with(value), "{value}");
        }
    }

    #[test]
    fn invalid_allow_response_is_an_error() {
        for body in [
            "",
            "allow",
            r#"{"result":"allow","acl":"all"}"#,
            r#"{"result":"allow","expire_at":"1900000000"}"#,
            r#"{"result":"allow","expire_at":1900000000000}"#,
        ] {
            assert!(json(body).is_err(), "{body}");
        }
        assert!(json(r#"{"result":"allow","expire_at":-1}"#).unwrap().is_expired(0));
    }
}
