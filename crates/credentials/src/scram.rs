//! The server side of a SCRAM exchange (RFC 5802, RFC 7677), which authenticates a client without sending its password.
//!
//! The messages are client-first, server-first, client-final and server-final. An unknown user fails at the same step
//! as a wrong password, because the key lookup must return keys for every name, as [`PasswordVerifier`](crate::PasswordVerifier)
//! does. Channel binding is not supported; client certificates serve that purpose. Start at [`Exchange::step`].

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use subtle::ConstantTimeEq;
use thiserror::Error;

use crate::{Keys, Mechanism};

/// The number of random bytes in the server's nonce.
pub const NONCE_BYTES: usize = 18;
/// The maximum length of a client message in bytes.
const MAX_MESSAGE: usize = 4_096;

/// The state of one SCRAM exchange.
#[derive(Debug)]
pub struct Exchange {
    mechanism: Mechanism,
    stage: Stage,
}

#[derive(Debug)]
enum Stage {
    /// Waiting for client-first.
    Start,
    /// Waiting for client-first after an empty message, which is allowed only once.
    Prompted,
    /// Waiting for client-final.
    Challenged(Box<Challenged>),
    Finished,
}

#[derive(Debug)]
struct Challenged {
    name: String,
    keys: Keys,
    /// The header of client-first, which client-final repeats.
    header: String,
    nonce: String,
    /// client-first-message-bare, a comma, server-first-message.
    auth_message: String,
}

/// The result of processing a client message.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Step {
    /// Send this challenge and wait for the next message.
    Challenge(Vec<u8>),
    /// The client is authenticated. Send `proof` to authenticate the server.
    Done {
        /// The user name as the client sent it.
        name: String,
        /// server-final-message.
        proof: Vec<u8>,
    },
}

/// The reason an exchange failed. A failed exchange cannot continue.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
pub enum ScramError {
    /// The message is malformed or out of sequence.
    #[error("malformed SCRAM message: {0}")]
    Malformed(&'static str),
    /// The user is unknown or the password is wrong. The two cases are deliberately indistinguishable.
    #[error("unknown user or wrong password")]
    Denied,
}

impl Exchange {
    /// Creates an exchange that waits for the client's first message.
    #[must_use]
    pub fn new(mechanism: Mechanism) -> Self {
        Self { mechanism, stage: Stage::Start }
    }

    /// Returns the unverified user name while the exchange is waiting for client-final.
    #[must_use]
    pub fn name(&self) -> Option<&str> {
        match &self.stage {
            Stage::Challenged(challenged) => Some(&challenged.name),
            Stage::Start | Stage::Prompted | Stage::Finished => None,
        }
    }

    /// Processes a client message. An empty first message gets an empty challenge, for clients that expect the server
    /// to start. `keys` looks up the keys for a name and mechanism, and `random` becomes the server's nonce.
    ///
    /// # Errors
    /// Returns a [`ScramError`], after which all further messages are rejected.
    pub fn step(
        &mut self,
        message: &[u8],
        keys: impl FnOnce(&str, Mechanism) -> Keys,
        random: [u8; NONCE_BYTES],
    ) -> Result<Step, ScramError> {
        let stage = std::mem::replace(&mut self.stage, Stage::Finished);
        if message.len() > MAX_MESSAGE {
            return Err(ScramError::Malformed("too long"));
        }
        let message = std::str::from_utf8(message).map_err(|_| ScramError::Malformed("invalid UTF-8"))?;
        match stage {
            Stage::Start if message.is_empty() => {
                self.stage = Stage::Prompted;
                Ok(Step::Challenge(Vec::new()))
            }
            Stage::Start | Stage::Prompted => {
                let (challenged, server_first) = self.challenge(message, keys, random)?;
                self.stage = Stage::Challenged(Box::new(challenged));
                Ok(Step::Challenge(server_first.into_bytes()))
            }
            Stage::Challenged(challenged) => {
                let step = self.verify_client_final(&challenged, message)?;
                // The user may have been deleted, or the password changed, since the challenge.
                let is_current = keys(&challenged.name, self.mechanism) == challenged.keys;
                if is_current { Ok(step) } else { Err(ScramError::Denied) }
            }
            Stage::Finished => Err(ScramError::Malformed("the exchange has already finished")),
        }
    }

    /// client-first-message: header `n,[a=name],` and then `n=name,r=nonce`.
    fn challenge(
        &self,
        message: &str,
        keys: impl FnOnce(&str, Mechanism) -> Keys,
        random: [u8; NONCE_BYTES],
    ) -> Result<(Challenged, String), ScramError> {
        let mut parts = message.splitn(3, ',');
        let (Some(binding), Some(authzid), Some(bare)) = (parts.next(), parts.next(), parts.next()) else {
            return Err(ScramError::Malformed("expected a header and n=,r="));
        };
        if binding != "n" && binding != "y" {
            return Err(ScramError::Malformed("channel binding is not supported"));
        }
        let mut attributes = bare.split(',');
        let name = attribute(attributes.next(), "n=").and_then(unescaped);
        let name = name.ok_or(ScramError::Malformed("expected n= with a name"))?;
        let nonce = attribute(attributes.next(), "r=").filter(|nonce| is_printable(nonce));
        let nonce = nonce.ok_or(ScramError::Malformed("expected r= with a nonce"))?;
        let is_own_identity = match authzid {
            "" => true,
            other => attribute(Some(other), "a=").and_then(unescaped).is_some_and(|other| other == name),
        };
        if !is_own_identity {
            return Err(ScramError::Malformed("the authorization identity (a=) must match the user name"));
        }
        let nonce = format!("{nonce}{}", BASE64.encode(random));
        let keys = keys(&name, self.mechanism);
        let server_first = format!("r={nonce},s={},i={}", BASE64.encode(&keys.salt), keys.iterations);
        let auth_message = format!("{bare},{server_first}");
        let header = format!("{binding},{authzid},");
        Ok((Challenged { name, keys, header, nonce, auth_message }, server_first))
    }

    /// client-final-message: `c=header,r=nonce,p=proof`.
    fn verify_client_final(&self, challenged: &Challenged, message: &str) -> Result<Step, ScramError> {
        let (without_proof, proof) =
            message.rsplit_once(",p=").ok_or(ScramError::Malformed("expected p= with a proof"))?;
        let proof =
            BASE64.decode(proof).map_err(|_| ScramError::Malformed("the proof is not valid base64"))?;
        let mut attributes = without_proof.split(',');
        let header = attribute(attributes.next(), "c=").and_then(|header| BASE64.decode(header).ok());
        if header.as_deref() != Some(challenged.header.as_bytes()) {
            return Err(ScramError::Malformed("c= does not match the header of the first message"));
        }
        if attribute(attributes.next(), "r=") != Some(&challenged.nonce) {
            return Err(ScramError::Malformed("r= does not match the nonce of this exchange"));
        }
        let auth_message = format!("{},{without_proof}", challenged.auth_message);
        let keys = &challenged.keys;
        let signature = self.mechanism.hmac(&keys.stored_key, auth_message.as_bytes());
        if proof.len() != signature.len() {
            return Err(ScramError::Denied);
        }
        let client_key: Vec<u8> = proof.iter().zip(&signature).map(|(proof, sign)| proof ^ sign).collect();
        if !bool::from(self.mechanism.hash(&client_key).ct_eq(&keys.stored_key)) {
            return Err(ScramError::Denied);
        }
        let proof = BASE64.encode(self.mechanism.hmac(&keys.server_key, auth_message.as_bytes()));
        Ok(Step::Done { name: challenged.name.clone(), proof: format!("v={proof}").into_bytes() })
    }
}

/// Returns the non-empty value of `part` if it starts with `key`.
fn attribute<'a>(part: Option<&'a str>, key: &str) -> Option<&'a str> {
    part?.strip_prefix(key).filter(|value| !value.is_empty())
}

/// Decodes a name in which `=2C` is a comma and `=3D` an equals sign (section 5.1).
fn unescaped(name: &str) -> Option<String> {
    let mut pieces = name.split('=');
    let mut plain = pieces.next()?.to_owned();
    for piece in pieces {
        let (sign, rest) = match (piece.strip_prefix("2C"), piece.strip_prefix("3D")) {
            (Some(rest), _) => (',', rest),
            (_, Some(rest)) => ('=', rest),
            _ => return None,
        };
        plain.push(sign);
        plain.push_str(rest);
    }
    Some(plain)
}

/// Returns whether `nonce` is printable ASCII without a comma (section 7).
fn is_printable(nonce: &str) -> bool {
    nonce.bytes().all(|byte| (0x21..=0x7e).contains(&byte) && byte != b',')
}

#[cfg(test)]
mod tests {
    use std::sync::LazyLock;

    use proptest::prelude::*;

    use super::*;
    use crate::{Credential, PasswordVerifier};

    const RANDOM: [u8; NONCE_BYTES] = [9; NONCE_BYTES];

    /// Returns real keys for two known users, and fake keys for any other name.
    fn keys(name: &str, mechanism: Mechanism) -> Keys {
        static KNOWN: LazyLock<Vec<(&str, Credential)>> = LazyLock::new(|| {
            let users = [("user", "pencil"), ("a,b=c", "other")];
            let credentials = users.into_iter().flat_map(|(name, password)| {
                Mechanism::ALL.map(|mechanism| {
                    (name, Credential::derive(mechanism, password, b"0123456789abcdef", 4_096).unwrap())
                })
            });
            credentials.collect()
        });
        let credentials =
            KNOWN.iter().filter(|(user, _)| *user == name).map(|(_, credential)| credential.clone());
        PasswordVerifier::new([3; 32]).keys(name, &credentials.collect::<Vec<_>>(), mechanism)
    }

    /// Returns a client's response to server-first, and the server signature that it expects.
    fn client_final(
        mechanism: Mechanism,
        bare: &str,
        server_first: &str,
        password: &str,
    ) -> (String, String) {
        let mut parts = server_first.split(',');
        let nonce = parts.next().unwrap().strip_prefix("r=").unwrap();
        let salt = BASE64.decode(parts.next().unwrap().strip_prefix("s=").unwrap()).unwrap();
        let rounds: u32 = parts.next().unwrap().strip_prefix("i=").unwrap().parse().unwrap();
        let salted = mechanism.salted(password.as_bytes(), &salt, rounds);
        let client_key = mechanism.hmac(&salted, b"Client Key");
        let without_proof = format!("c=biws,r={nonce}");
        let auth_message = format!("{bare},{server_first},{without_proof}");
        let signature = mechanism.hmac(&mechanism.hash(&client_key), auth_message.as_bytes());
        let proof: Vec<u8> = client_key.iter().zip(&signature).map(|(key, sign)| key ^ sign).collect();
        let server = mechanism.hmac(&mechanism.hmac(&salted, b"Server Key"), auth_message.as_bytes());
        (format!("{without_proof},p={}", BASE64.encode(proof)), format!("v={}", BASE64.encode(server)))
    }

    fn attempt(mechanism: Mechanism, name: &str, password: &str) -> Result<(String, bool), ScramError> {
        let mut exchange = Exchange::new(mechanism);
        let bare = format!("n={name},r=rOprNGfwEbeRWgbNEkqO");
        let first = exchange.step(format!("n,,{bare}").as_bytes(), keys, RANDOM)?;
        let Step::Challenge(server_first) = first else { panic!("authenticated without a challenge") };
        let server_first = String::from_utf8(server_first).unwrap();
        let (last, expected) = client_final(mechanism, &bare, &server_first, password);
        match exchange.step(last.as_bytes(), keys, RANDOM)? {
            Step::Done { name, proof } => Ok((name, proof == expected.as_bytes())),
            Step::Challenge(more) => panic!("{more:?}"),
        }
    }

    /// The exchange from RFC 7677 section 3, except for the server's part of the nonce.
    #[test]
    fn keys_match_rfc_7677() {
        let mechanism = Mechanism::Sha256;
        let salt = BASE64.decode("W22ZaJ0SNY7soEsUEjb6gQ==").unwrap();
        let nonce = "rOprNGfwEbeRWgbNEkqO%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0";
        let challenged = Challenged {
            name: "user".into(),
            keys: Keys::derive(mechanism, b"pencil", &salt, 4_096),
            header: "n,,".into(),
            nonce: nonce.into(),
            auth_message: format!(
                "n=user,r=rOprNGfwEbeRWgbNEkqO,r={nonce},s=W22ZaJ0SNY7soEsUEjb6gQ==,i=4096"
            ),
        };
        let last = format!("c=biws,r={nonce},p=dHzbZapWIk4jUhN+Ute9ytag9zjfMHgsqmmiz7AndVQ=");
        let done = Exchange::new(mechanism).verify_client_final(&challenged, &last).unwrap();
        let proof = b"v=6rriTRBi23WpRR/wtup+mMhUZUn/dB5nLTJRsjl95G4=".to_vec();
        assert_eq!(done, Step::Done { name: "user".into(), proof });
    }

    #[test]
    fn only_the_correct_password_authenticates() {
        for mechanism in Mechanism::ALL {
            assert_eq!(attempt(mechanism, "user", "pencil"), Ok(("user".into(), true)));
            assert_eq!(attempt(mechanism, "a=2Cb=3Dc", "other"), Ok(("a,b=c".into(), true)));
            for (name, password) in [("user", "pencils"), ("nobody", "pencil"), ("user", "other")] {
                assert_eq!(attempt(mechanism, name, password), Err(ScramError::Denied), "{name}, {password}");
            }
        }
    }

    #[test]
    fn a_user_deleted_during_the_exchange_is_denied() {
        for (after, is_let_in) in [("user", true), ("nobody", false)] {
            let mut exchange = Exchange::new(Mechanism::Sha256);
            let Ok(Step::Challenge(first)) = exchange.step(b"n,,n=user,r=x", keys, RANDOM) else {
                panic!("expected a challenge");
            };
            let first = String::from_utf8(first).unwrap();
            let (last, _) = client_final(Mechanism::Sha256, "n=user,r=x", &first, "pencil");
            let step = exchange.step(last.as_bytes(), |_, mechanism| keys(after, mechanism), RANDOM);
            assert_eq!(step.is_ok(), is_let_in, "{step:?}");
        }
    }

    #[test]
    fn an_unknown_user_gets_a_stable_challenge() {
        let ask = |random| {
            let mut exchange = Exchange::new(Mechanism::Sha256);
            let Ok(Step::Challenge(text)) = exchange.step(b"n,,n=nobody,r=x", keys, random) else {
                panic!("an unknown user must get a challenge too");
            };
            String::from_utf8(text).unwrap()
        };
        let one = ask([1; NONCE_BYTES]);
        let other = ask([2; NONCE_BYTES]);
        let salt = |text: &str| text.split(',').nth(1).unwrap().to_owned();
        assert_ne!(one, other);
        assert_eq!(salt(&one), salt(&other));
    }

    #[test]
    fn a_malformed_message_ends_the_exchange() {
        let firsts = [
            "n",
            "n,",
            "n,,",
            "n,,n=,r=x",
            "n,,n=user",
            "n,,n=user,r=",
            "n,,r=x,n=user",
            "p=tls-unique,,n=user,r=x",
            "n,a=admin,n=user,r=x",
            "n,,n=us=er,r=x",
            "n,,n=user,r=a b",
            "n,,m=1,n=user,r=x",
            "c=biws,r=x,p=AA==",
        ];
        for first in firsts {
            let mut exchange = Exchange::new(Mechanism::Sha256);
            let failure = exchange.step(first.as_bytes(), keys, RANDOM);
            assert!(matches!(failure, Err(ScramError::Malformed(_))), "{first}: {failure:?}");
            let after = exchange.step(b"n,,n=user,r=x", keys, RANDOM);
            assert_eq!(after, Err(ScramError::Malformed("the exchange has already finished")), "{first}");
        }
        let nonce = format!("x{}", BASE64.encode(RANDOM));
        let lasts = [
            format!("c=biws,r={nonce}"),
            format!("c=biws,r={nonce},p=?"),
            format!("c=eSws,r={nonce},p=AA=="),
            "c=biws,r=x,p=AA==".to_owned(),
            format!("r={nonce},c=biws,p=AA=="),
            String::new(),
        ];
        for last in lasts {
            let mut exchange = Exchange::new(Mechanism::Sha256);
            exchange.step(b"n,,n=user,r=x", keys, RANDOM).unwrap();
            let failure = exchange.step(last.as_bytes(), keys, RANDOM);
            assert!(matches!(failure, Err(ScramError::Malformed(_))), "{last}: {failure:?}");
        }
    }

    #[test]
    fn an_empty_first_message_and_an_own_authzid_are_accepted() {
        let mut exchange = Exchange::new(Mechanism::Sha512);
        assert_eq!(exchange.step(b"", keys, RANDOM), Ok(Step::Challenge(Vec::new())));
        assert!(matches!(exchange.step(b"y,a=user,n=user,r=x", keys, RANDOM), Ok(Step::Challenge(_))));
    }

    proptest! {
        #[test]
        fn arbitrary_bytes_neither_panic_nor_authenticate(
            messages in prop::collection::vec(prop::collection::vec(any::<u8>(), 0..64), 1..4),
            text in "(n,,n=user,r=x|c=biws,r=[a-z=,]{0,9},p=[A-Za-z0-9=]{0,9})",
        ) {
            let mut exchange = Exchange::new(Mechanism::Sha256);
            for message in messages.iter().map(Vec::as_slice).chain([text.as_bytes()]) {
                let step = exchange.step(message, keys, RANDOM);
                let done = matches!(step, Ok(Step::Done { .. }));
                prop_assert!(!done);
            }
        }
    }
}
