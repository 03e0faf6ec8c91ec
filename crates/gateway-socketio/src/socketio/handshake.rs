//! The Socket.IO handshake data, split into the part that zwerm uses and the part that back ends receive. Start at
//! [`Handshake::new`].

use bytestring::ByteString;
use serde_json::json;
use zwerm_credentials::token::is_token;
use zwerm_socketio::engine::Revision;
use zwerm_socketio::json::Object;

use crate::engineio::HandshakeInfo;

/// The contents of a CONNECT packet and of the connection's first request.
pub(super) struct Handshake {
    pub(super) username: Option<ByteString>,
    pub(super) password: Option<ByteString>,
    /// The secret ID of the session that the client wants to recover.
    pub(super) pid: Option<String>,
    pub(super) offset: Option<String>,
    /// The client's `auth` and query, without the credentials that zwerm checks.
    auth: Object,
    query: Object,
}

impl Handshake {
    /// `text` is the payload of the CONNECT packet.
    pub(super) fn new(text: &str, introduction: &HandshakeInfo) -> Self {
        let pairs = || introduction.query.iter().cloned();
        let mut query = Object::from_strings(pairs());
        let mut auth = match introduction.revision {
            Revision::Four => Object::parse(text).unwrap_or_default(),
            // Clients of version 2 have no `auth`, and use the query instead.
            Revision::Three => {
                take_password(&mut query);
                Object::from_strings(pairs().chain(form_urlencoded::parse(text.as_bytes()).into_owned()))
            }
        };
        Self {
            username: auth.string("username").map(Into::into),
            password: take_password(&mut auth).map(Into::into),
            pid: auth.take_string("pid"),
            offset: auth.take_string("offset"),
            auth,
            query,
        }
    }

    /// Returns the payload of the `connect` message for back ends.
    pub(super) fn payload(
        &self,
        introduction: &HandshakeInfo,
        user: Option<&str>,
        recovered: bool,
    ) -> String {
        let address = introduction.peer.address().map(|address| address.ip().to_string());
        Object::default()
            .with("auth", &self.auth)
            .with("address", json!(address))
            .with("recovered", recovered)
            .with("user", json!(user))
            .with("query", &self.query)
            .with("headers", Object::from_strings(introduction.headers.iter().cloned()))
            .to_string()
    }
}

/// Removes the password, and the token if it is one that zwerm checks. The token takes precedence.
fn take_password(object: &mut Object) -> Option<String> {
    let password = object.take_string("password");
    let has_token = object.string("token").is_some_and(|token| is_token(token.as_bytes()));
    if has_token { object.take_string("token") } else { password }
}

#[cfg(test)]
mod tests {
    use super::*;
    use zwerm_transport::Peer;

    #[test]
    fn a_password_in_the_query_of_an_old_client_does_not_reach_back_ends() {
        let query =
            [("username", "anna"), ("password", "secret")].map(|(key, value)| (key.into(), value.into()));
        let introduction = HandshakeInfo {
            peer: Peer::local(),
            revision: Revision::Three,
            accepts_binary: true,
            user_agent: String::new(),
            query: query.into(),
            headers: Box::default(),
            id: String::new(),
        };
        let handshake = Handshake::new("", &introduction);
        assert_eq!(handshake.password.as_deref(), Some("secret"));
        let payload = handshake.payload(&introduction, Some("anna"), false);
        assert!(
            payload.contains(r#""query":{"username":"anna"}"#) && !payload.contains("secret"),
            "{payload}"
        );
    }
}
