//! Text with EMQX's placeholders, such as `${username}`. Start at [`Template::parse`].

/// What a query or request is for, which determines the placeholders that it may use.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Purpose {
    /// Authenticating a client.
    Login,
    /// Asking whether a user may do everything.
    Superuser,
    /// Loading all ACL rows of a client.
    AclRows,
    /// Authorizing one operation on one topic.
    Topic,
}

/// The value that a placeholder stands for.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Variable {
    /// The user name.
    Username,
    /// The client ID, without a mount point.
    ClientId,
    /// The client's IP address.
    PeerHost,
    /// The common name in the client certificate.
    CommonName,
    /// The password.
    Password,
    /// An attribute from the client's login.
    Attribute(String),
    /// The topic or filter.
    Topic,
    /// `publish` or `subscribe`.
    Action,
    /// EMQX's number for the action: 1 to subscribe, and 2 to publish.
    Access,
    /// mosquitto-go-auth's number for the action: 1 to receive, 2 to publish, and 4 to subscribe.
    Acc,
    /// The QoS.
    Qos,
    /// The retain flag.
    Retain,
    /// The client's topic prefix.
    MountPoint,
}

/// Each placeholder, and the only purpose for which it has a value, if there is such a restriction.
const VARIABLES: [(&str, Variable, Option<Purpose>); 12] = [
    ("username", Variable::Username, None),
    ("clientid", Variable::ClientId, None),
    ("peerhost", Variable::PeerHost, None),
    ("cert_common_name", Variable::CommonName, None),
    ("password", Variable::Password, Some(Purpose::Login)),
    ("topic", Variable::Topic, Some(Purpose::Topic)),
    ("action", Variable::Action, Some(Purpose::Topic)),
    ("access", Variable::Access, Some(Purpose::Topic)),
    ("acc", Variable::Acc, Some(Purpose::Topic)),
    ("qos", Variable::Qos, Some(Purpose::Topic)),
    ("retain", Variable::Retain, Some(Purpose::Topic)),
    ("mountpoint", Variable::MountPoint, Some(Purpose::Topic)),
];

impl Variable {
    /// Parses the text after `${`, and returns the variable and the text after its `}`.
    pub(super) fn split(text: &str, purpose: Purpose) -> Result<(Self, &str), String> {
        let (name, rest) = text.split_once('}').ok_or("a placeholder has no closing }")?;
        Ok((Self::named(name, purpose)?, rest))
    }

    pub(super) fn named(name: &str, purpose: Purpose) -> Result<Self, String> {
        let has_attributes = purpose != Purpose::Login;
        if let Some(name) =
            name.strip_prefix("client_attrs.").filter(|name| has_attributes && !name.is_empty())
        {
            return Ok(Self::Attribute(name.to_owned()));
        }
        let known = VARIABLES.into_iter().filter(|(.., only)| only.is_none_or(|only| only == purpose));
        known.clone().find(|(known, ..)| *known == name).map(|(_, variable, _)| variable).ok_or_else(|| {
            let names = known.map(|(name, ..)| name).chain(has_attributes.then_some("client_attrs.NAME"));
            format!(
                "unsupported placeholder ${{{name}}}: expected one of {}",
                names.collect::<Vec<_>>().join(", ")
            )
        })
    }
}

/// A parsed template. It has no `Debug`, because its text may be a secret.
#[derive(Clone)]
pub(super) struct Template {
    /// Each variable, with the text that precedes it.
    parts: Vec<(String, Variable)>,
    tail: String,
}

impl Template {
    pub(super) fn parse(mut text: &str, purpose: Purpose) -> Result<Self, String> {
        let mut parts = Vec::new();
        while let Some((before, after)) = text.split_once("${") {
            let (variable, rest) = Variable::split(after, purpose)?;
            parts.push((before.to_owned(), variable));
            text = rest;
        }
        Ok(Self { parts, tail: text.to_owned() })
    }

    /// Inserts the values, or returns `None` if `value` rejects one.
    pub(super) fn render(&self, value: impl Fn(&Variable) -> Option<String>) -> Option<String> {
        let mut text = String::new();
        for (before, variable) in &self.parts {
            text.push_str(before);
            text.push_str(&value(variable)?);
        }
        Some(text + &self.tail)
    }

    pub(super) fn uses(&self, variable: &Variable) -> bool {
        self.parts.iter().any(|(_, used)| used == variable)
    }

    pub(super) fn is_constant(&self) -> bool {
        self.parts.is_empty()
    }
}

/// Returns a warning if a whole value is a placeholder of EMQX 4, which is sent as it is.
pub(super) fn old_placeholder(text: &str) -> Option<String> {
    const OLD: [(&str, &str); 7] = [
        ("%u", "username"),
        ("%c", "clientid"),
        ("%P", "password"),
        ("%a", "peerhost"),
        ("%C", "cert_common_name"),
        ("%t", "topic"),
        ("%A", "access"),
    ];
    let (old, new) = OLD.into_iter().find(|(old, _)| *old == text)?;
    Some(format!("{old} is not a placeholder, so it binds nothing; write ${{{new}}}, without quotes"))
}
