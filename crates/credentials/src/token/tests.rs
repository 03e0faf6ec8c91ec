//! Tests with tokens of every supported type, signed as identity providers sign them, and with tokens that must be
//! rejected.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use proptest::prelude::*;
use ring::rand::SystemRandom;
use ring::signature::{
    ECDSA_P256_SHA256_FIXED_SIGNING, ECDSA_P384_SHA384_FIXED_SIGNING, EcdsaKeyPair, EcdsaSigningAlgorithm,
    Ed25519KeyPair, KeyPair, RSA_PKCS1_SHA256, RSA_PKCS1_SHA384, RSA_PKCS1_SHA512, RSA_PSS_SHA256,
    RSA_PSS_SHA384, RSA_PSS_SHA512, RsaEncoding, RsaKeyPair,
};
use ring::{hmac, signature};
use serde_json::{Value, json};
use x509_parser::pem::Pem;

use super::*;

const NOW: u64 = 1_800_000_000;
const SECRET: &str = "a secret that is as long as it has to be";
/// A fixed key, because `ring` can sign with RSA but cannot generate RSA keys.
const RSA: &str = include_str!("../../tests/keys/rsa.key");
const RSA_PUBLIC: &str = include_str!("../../tests/keys/rsa.pub");

fn base64url(bytes: impl AsRef<[u8]>) -> String {
    URL_SAFE_NO_PAD.encode(bytes)
}

fn validation() -> JwtValidation {
    JwtValidation {
        audience: Audience::OneOf { claim: "aud".into(), values: vec!["mqtt".into(), "devices".into()] },
        issuers: vec!["https://id.example/realms/plant".into(), "https://inner.example".into()],
        user: "sub".into(),
        roles: Some("realm_access.roles".into()),
        role_prefix: "mqtt-".into(),
        rules: Some("acl".into()),
    }
}

fn claims() -> Value {
    json!({ "aud": "mqtt", "iss": "https://id.example/realms/plant", "sub": "anna", "exp": NOW + 60 })
}

/// Returns the default claims with some overridden; null removes a claim.
fn with(changed: &Value) -> Value {
    let mut claims = claims();
    let all = claims.as_object_mut().unwrap();
    all.extend(changed.as_object().unwrap().clone());
    all.retain(|_, value| !value.is_null());
    claims
}

/// A token issuer.
enum Signer {
    Rsa(RsaKeyPair),
    Ecdsa(EcdsaKeyPair, &'static str),
    Ed25519(Ed25519KeyPair),
    Secret(&'static str),
}

impl Signer {
    fn rsa() -> Self {
        let pem = Pem::iter_from_buffer(RSA.as_bytes()).next().unwrap().unwrap();
        Self::Rsa(RsaKeyPair::from_pkcs8(&pem.contents).unwrap())
    }

    fn ecdsa(algorithm: &'static EcdsaSigningAlgorithm, curve: &'static str) -> Self {
        let chance = SystemRandom::new();
        let key = EcdsaKeyPair::generate_pkcs8(algorithm, &chance).unwrap();
        Self::Ecdsa(EcdsaKeyPair::from_pkcs8(algorithm, key.as_ref(), &chance).unwrap(), curve)
    }

    fn p256() -> Self {
        Self::ecdsa(&ECDSA_P256_SHA256_FIXED_SIGNING, "P-256")
    }

    fn ed25519() -> Self {
        let key = Ed25519KeyPair::generate_pkcs8(&SystemRandom::new()).unwrap();
        Self::Ed25519(Ed25519KeyPair::from_pkcs8(key.as_ref()).unwrap())
    }

    /// Returns the public key as a JWK.
    fn jwk(&self) -> Value {
        match self {
            Self::Rsa(key) => {
                let public: signature::RsaPublicKeyComponents<Vec<u8>> = key.public().into();
                json!({ "kty": "RSA", "n": base64url(public.n), "e": base64url(public.e) })
            }
            Self::Ecdsa(key, curve) => {
                let (x, y) = key.public_key().as_ref()[1..].split_at(key.public_key().as_ref().len() / 2);
                json!({ "kty": "EC", "crv": curve, "x": base64url(x), "y": base64url(y) })
            }
            Self::Ed25519(key) => json!({ "kty": "OKP", "crv": "Ed25519", "x": base64url(key.public_key()) }),
            Self::Secret(secret) => json!({ "kty": "oct", "k": base64url(secret) }),
        }
    }

    fn keys(&self) -> Keys {
        match self {
            Self::Secret(secret) => Keys::secret(secret.as_bytes()).unwrap(),
            _ => set(&[self.jwk()]),
        }
    }

    fn sign(&self, algorithm: &str, message: &[u8]) -> Vec<u8> {
        let chance = SystemRandom::new();
        let hmac = |of, secret: &str| hmac::sign(&hmac::Key::new(of, secret.as_bytes()), message);
        match (self, algorithm) {
            (Self::Rsa(key), _) => {
                let encoding: &'static dyn RsaEncoding = match algorithm {
                    "RS384" => &RSA_PKCS1_SHA384,
                    "RS512" => &RSA_PKCS1_SHA512,
                    "PS256" => &RSA_PSS_SHA256,
                    "PS384" => &RSA_PSS_SHA384,
                    "PS512" => &RSA_PSS_SHA512,
                    _ => &RSA_PKCS1_SHA256,
                };
                let mut signature = vec![0; key.public().modulus_len()];
                key.sign(encoding, &chance, message, &mut signature).unwrap();
                signature
            }
            (Self::Ecdsa(key, _), _) => key.sign(&chance, message).unwrap().as_ref().to_vec(),
            (Self::Ed25519(key), _) => key.sign(message).as_ref().to_vec(),
            (Self::Secret(secret), "HS384") => hmac(hmac::HMAC_SHA384, secret).as_ref().to_vec(),
            (Self::Secret(secret), "HS512") => hmac(hmac::HMAC_SHA512, secret).as_ref().to_vec(),
            (Self::Secret(secret), _) => hmac(hmac::HMAC_SHA256, secret).as_ref().to_vec(),
        }
    }

    fn token(&self, header: &Value, claims: &Value) -> String {
        let signed = format!("{}.{}", base64url(header.to_string()), base64url(claims.to_string()));
        let signature = self.sign(header["alg"].as_str().unwrap_or_default(), signed.as_bytes());
        format!("{signed}.{}", base64url(signature))
    }
}

fn set(keys: &[Value]) -> Keys {
    Keys::read(json!({ "keys": keys }).to_string().as_bytes()).unwrap()
}

fn check(token: &str, keys: &Keys) -> Result<Login, TokenError> {
    validation().check(token.as_bytes(), keys, NOW)
}

const ALGORITHMS: [&str; 12] = [
    "RS256", "RS384", "RS512", "PS256", "PS384", "PS512", "ES256", "ES384", "EdDSA", "HS256", "HS384",
    "HS512",
];

#[test]
fn each_kind_of_key_verifies_its_own_algorithms_and_no_other() {
    let signers = [
        (Signer::rsa(), &ALGORITHMS[..6]),
        (Signer::p256(), &ALGORITHMS[6..7]),
        (Signer::ecdsa(&ECDSA_P384_SHA384_FIXED_SIGNING, "P-384"), &ALGORITHMS[7..8]),
        (Signer::ed25519(), &ALGORITHMS[8..9]),
        (Signer::Secret(SECRET), &ALGORITHMS[9..]),
    ];
    for (signer, own) in &signers {
        let keys = signer.keys();
        for algorithm in ALGORITHMS {
            let token = signer.token(&json!({ "alg": algorithm }), &claims());
            let user = check(&token, &keys).map(|login| login.user);
            let expected =
                if own.contains(&algorithm) { Ok("anna".to_owned()) } else { Err(TokenError::UnknownKey) };
            assert_eq!(user, expected, "{algorithm} with {keys:?}");
        }
    }
    let all = set(&signers.each_ref().map(|(signer, _)| signer.jwk()));
    assert_eq!(all.0.len(), 4, "a symmetric key in a JWKS must be ignored");
    for (signer, own) in &signers[..4] {
        let token = signer.token(&json!({ "alg": own[0] }), &claims());
        assert!(check(&token, &all).is_ok());
        // Keep the key but name a different hash.
        let (header, rest) = token.split_once('.').unwrap();
        let other = base64url(json!({ "alg": "RS512" }).to_string());
        assert!(check(&format!("{other}.{rest}"), &all).is_err(), "{header}");
    }
}

/// RFC 7515 appendices A.1 and A.3, RFC 8037 appendix A.4.
#[test]
fn tokens_of_the_specifications_are_verified() {
    const BODY: &str =
        "eyJpc3MiOiJqb2UiLA0KICJleHAiOjEzMDA4MTkzODAsDQogImh0dHA6Ly9leGFtcGxlLmNvbS9pc19yb290Ijp0cnVlfQ";
    let secret = URL_SAFE_NO_PAD
        .decode("AyM1SysPpbyDfgZld3umj1qzKObwVMkoqQ-EstJQLr_T-1qS0gZH75aKtMN3Yj0iPS4hcgUuTwjAzZr1Z9CAow")
        .unwrap();
    let hs256 = algorithm::Material::Secret(secret);
    let es256 = set(&[json!({
        "kty": "EC", "crv": "P-256",
        "x": "f83OJ3D2xF1Bg8vub9tLe1gHMzV76e8Tus9uPHvRVEU", "y": "x_FEzRu9m36HLN_tue659LNpXW6pCyStikYjKIWI5a0",
    })]);
    let ed25519 = set(&[json!({
        "kty": "OKP", "crv": "Ed25519", "x": "11qYAYKxCrfVS_7TyWQHOg7hcvPapiMlrwIaaPcHURo",
    })]);
    for (material, name, signed, signature) in [
        (
            &hs256,
            "HS256",
            format!("eyJ0eXAiOiJKV1QiLA0KICJhbGciOiJIUzI1NiJ9.{BODY}"),
            "dBjftJeZ4CVP-mB92K27uhbUJU1p1r_wW1gFWFOEjXk",
        ),
        (
            &es256.0[0].material,
            "ES256",
            format!("eyJhbGciOiJFUzI1NiJ9.{BODY}"),
            "DtEhU3ljbEg8L38VWAfUAqOyKAM6-Xx-F4GawxaepmXFCgfTjDxw5djxLa8ISlSApmWQxfKTUJqPP3-Kg6NU1Q",
        ),
        (
            &ed25519.0[0].material,
            "EdDSA",
            "eyJhbGciOiJFZERTQSJ9.RXhhbXBsZSBvZiBFZDI1NTE5IHNpZ25pbmc".to_owned(),
            "hgyY0il_MGCjP0JzlnLWG1PPOt7-09PGcvMg3AIbQR6dWbhijcNR4ki4iylGjg5BhVsPt9g7sVvpAr_MuM0KAg",
        ),
    ] {
        let algorithm = algorithm::Algorithm::from_name(name).unwrap();
        let signature = URL_SAFE_NO_PAD.decode(signature).unwrap();
        assert!(material.verify(algorithm, signed.as_bytes(), &signature), "{name}");
        assert!(!material.verify(algorithm, &signed.as_bytes()[1..], &signature), "{name}");
    }
}

#[test]
fn algorithm_confusion_and_alg_none_are_rejected() {
    let signer = Signer::rsa();
    let keys = signer.keys();
    let pem = RSA_PUBLIC;
    for secret in [pem, pem.trim_end()] {
        let signed = format!("{}.{}", base64url(r#"{"alg":"HS256"}"#), base64url(claims().to_string()));
        let forged = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, secret.as_bytes()), signed.as_bytes());
        let token = format!("{signed}.{}", base64url(forged));
        for keys in [&keys, &Keys::read(pem.as_bytes()).unwrap()] {
            assert_eq!(check(&token, keys), Err(TokenError::UnknownKey));
        }
    }
    assert_eq!(Keys::secret(pem.as_bytes()), Err(KeysError::Secret));
    for name in ["none", "None", "", "RS1", "ES512", "HS257"] {
        let unsigned =
            format!("{}.{}.", base64url(json!({ "alg": name }).to_string()), base64url(claims().to_string()));
        assert_eq!(check(&unsigned, &keys), Err(TokenError::Algorithm), "{name}");
        assert!(is_token(unsigned.as_bytes()));
    }
    let critical = signer.token(&json!({ "alg": "RS256", "crit": ["b64"], "b64": false }), &claims());
    assert_eq!(check(&critical, &keys), Err(TokenError::Algorithm));
}

#[test]
fn a_key_is_found_by_its_id_and_its_purpose() {
    let one = Signer::p256();
    let other = Signer::p256();
    let jwk = |signer: &Signer, more: Value| {
        let mut jwk = signer.jwk();
        jwk.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
        jwk
    };
    let keys = set(&[jwk(&one, json!({ "kid": "1" })), jwk(&other, json!({ "kid": "2", "use": "sig" }))]);
    let token = |kid: Value| one.token(&json!({ "alg": "ES256", "kid": kid }), &claims());
    assert!(check(&token(json!("1")), &keys).is_ok());
    assert!(check(&token(Value::Null), &keys).is_ok());
    assert_eq!(check(&token(json!("2")), &keys), Err(TokenError::Signature));
    assert_eq!(check(&token(json!("3")), &keys), Err(TokenError::UnknownKey));
    assert!(check(&token(json!("3")), &one.keys()).is_ok(), "a key without an ID matches any kid");
    let not_for_this = [json!({ "use": "enc" }), json!({ "alg": "ES384" }), json!({ "alg": "ECDH-ES" })];
    for purpose in not_for_this {
        let keys = set(&[jwk(&one, purpose.clone()), other.jwk()]);
        assert_eq!(check(&token(Value::Null), &keys), Err(TokenError::Signature), "{purpose}");
    }
}

#[test]
fn time_audience_and_issuer_are_validated() {
    use TokenError as E;
    let signer = Signer::p256();
    let keys = signer.keys();
    for (changed, expected) in [
        (json!({}), None),
        (json!({ "exp": NOW - 29 }), None),
        (json!({ "exp": NOW - 30 }), Some(E::Expired)),
        (json!({ "exp": 0 }), Some(E::Expired)),
        (json!({ "exp": null }), Some(E::MissingExpiry)),
        (json!({ "exp": (NOW + 60).to_string() }), Some(E::MissingExpiry)),
        (json!({ "exp": -1 }), Some(E::MissingExpiry)),
        (json!({ "exp": 1.8e9 + 0.5 }), None),
        (json!({ "exp": u64::MAX }), None),
        (json!({ "nbf": NOW + 30 }), None),
        (json!({ "nbf": NOW + 31 }), Some(E::NotYetValid)),
        (json!({ "nbf": "soon" }), Some(E::Malformed)),
        (json!({ "aud": ["account", "mqtt"] }), None),
        (json!({ "aud": "devices", "iss": "https://inner.example" }), None),
        (json!({ "aud": "mail mqtt" }), Some(E::Audience)),
        (json!({ "aud": null, "client_id": "mqtt" }), Some(E::Audience)),
        (json!({ "aud": ["account"] }), Some(E::Audience)),
        (json!({ "aud": "mqtt2" }), Some(E::Audience)),
        (json!({ "aud": null }), Some(E::Audience)),
        (json!({ "iss": "https://id.example/realms/plant/" }), Some(E::Issuer)),
        (json!({ "iss": null }), Some(E::Issuer)),
        (json!({ "sub": null }), Some(E::User)),
        (json!({ "sub": "" }), Some(E::User)),
        (json!({ "sub": "two\nlines" }), Some(E::User)),
        (json!({ "sub": 7 }), Some(E::User)),
    ] {
        let answer = check(&signer.token(&json!({ "alg": "ES256" }), &with(&changed)), &keys);
        assert_eq!(answer.err(), expected, "{changed}");
    }
    let anybody = JwtValidation { issuers: Vec::new(), ..validation() };
    let token = signer.token(&json!({ "alg": "ES256" }), &with(&json!({ "iss": null })));
    assert_eq!(anybody.check(token.as_bytes(), &keys, NOW).unwrap().until_s, NOW + 90);
}

#[test]
fn the_audience_may_be_in_another_claim_or_unchecked() {
    let signer = Signer::Secret(SECRET);
    let cognito = || Audience::OneOf { claim: "client_id".into(), values: vec!["app".into()] };
    for (audience, changed, expected) in [
        (cognito(), json!({ "aud": null, "client_id": "app" }), None),
        (cognito(), json!({ "aud": null, "client_id": "other" }), Some(TokenError::Audience)),
        (cognito(), json!({ "aud": "app" }), Some(TokenError::Audience)),
        (Audience::Any, json!({ "aud": null }), None),
        (Audience::Any, json!({ "aud": "mail" }), None),
        (Audience::Any, json!({ "iss": "other" }), Some(TokenError::Issuer)),
    ] {
        let token = signer.token(&json!({ "alg": "HS256" }), &with(&changed));
        let result = JwtValidation { audience, ..validation() }.check(token.as_bytes(), &signer.keys(), NOW);
        assert_eq!(result.err(), expected, "{changed}");
    }
}

#[test]
fn unknown_entries_of_a_key_set_are_ignored() {
    let signer = Signer::p256();
    let other = Signer::ed25519();
    let unknown = [
        json!({ "kid": "no kty" }),
        json!({ "kty": "AKP", "alg": "ML-DSA-44", "pub": "AAAA" }),
        json!({ "kty": "EC", "kid": 7, "x": {} }),
        json!(null),
        json!("text"),
    ];
    assert_eq!(set(&[&unknown[..], &[signer.jwk()]].concat()), signer.keys());
    assert_eq!(Keys::read(json!({ "keys": unknown }).to_string().as_bytes()), Err(KeysError::NoUsableKey));
    assert!(set(&[]).is_empty());
    assert_eq!(set(&[signer.jwk(), other.jwk()]), set(&[other.jwk(), signer.jwk()]));
}

#[test]
fn a_login_names_its_key_in_any_format() {
    let signer = Signer::rsa();
    let other = Signer::p256();
    let token = signer.token(&json!({ "alg": "RS256" }), &claims());
    let key = check(&token, &set(&[other.jwk(), signer.jwk()])).unwrap().key;
    assert!(Keys::read(RSA_PUBLIC.as_bytes()).unwrap().contains(&key));
    assert!(!other.keys().contains(&key));
}

#[test]
fn trailing_whitespace_is_not_part_of_a_secret() {
    let token = Signer::Secret(SECRET).token(&json!({ "alg": "HS256" }), &claims());
    for ending in [" ", " \n", "\t\r\n", "\n \n\n"] {
        let keys = Keys::secret(format!("{SECRET}{ending}").as_bytes()).unwrap();
        assert!(check(&token, &keys).is_ok(), "{ending:?}");
    }
    const PADDED: &str = "a secret that the issuer uses with its space ";
    let token = Signer::Secret(PADDED).token(&json!({ "alg": "HS256" }), &claims());
    assert!(check(&token, &Keys::secret(format!("{PADDED}\n").as_bytes()).unwrap()).is_ok());
    assert_eq!(Keys::secret(format!("{:40}", "short").as_bytes()), Err(KeysError::Secret));
}

#[test]
fn claims_are_found_in_objects_and_by_names_with_dots() {
    let signer = Signer::Secret(SECRET);
    let claims = with(&json!({
        "realm_access": { "roles": ["offline_access", "mqtt-plant", "mqtt-", "mqtt-hall", "mqtt-plant", 7] },
        "resource_access": { "mqtt.example": { "roles": ["mqtt-other"] } },
        "https://example.com/roles": ["mqtt-far"],
        "scope": "openid mqtt-read mqtt-write",
        "acl": [{ "permission": "allow" }],
        "jti": "7c3a", "site": 7, "admin": true, "share": 0.5,
        "client_attrs": { "site": "hall 8", "floor": "2" },
    }));
    let token = signer.token(&json!({ "alg": "HS256" }), &claims);
    let login = |terms: JwtValidation| terms.check(token.as_bytes(), &signer.keys(), NOW).unwrap();
    for (name, expected) in [
        ("realm_access.roles", vec!["plant", "hall"]),
        ("resource_access.mqtt.example.roles", vec!["other"]),
        ("https://example.com/roles", vec!["far"]),
        ("scope", vec!["read", "write"]),
        ("realm_access", vec![]),
        ("missing.roles", vec![]),
        ("realm_access.", vec![]),
    ] {
        assert_eq!(
            login(JwtValidation { roles: Some(name.into()), ..validation() }).roles,
            expected,
            "{name}"
        );
    }
    let Login { attributes, rules, .. } = login(validation());
    let texts = |name: &str| attributes.iter().find(|(own, _)| own == name).map(|(_, text)| text.as_str());
    let found = ["site", "floor", "sub", "jti", "admin", "share", "client_attrs"].map(texts);
    assert_eq!(found, [Some("hall 8"), Some("2"), Some("anna"), None, None, None, None]);
    assert_eq!(rules, Some(json!([{ "permission": "allow" }])));
    assert_eq!(login(JwtValidation { rules: None, ..validation() }).rules, None);
}

#[test]
fn token_length_is_limited_and_only_jwts_are_detected_as_tokens() {
    let signer = Signer::Secret(SECRET);
    let sized = |filler: usize| {
        signer.token(&json!({ "alg": "HS256" }), &with(&json!({ "filler": "x".repeat(filler) })))
    };
    let filler = (MAX_TOKEN - sized(0).len()) * 3 / 4;
    assert!(check(&sized(filler - 2), &signer.keys()).is_ok());
    let long = sized(filler + 4);
    assert_eq!(check(&long, &signer.keys()), Err(TokenError::TooLong));
    assert!(is_token(long.as_bytes()));
    for password in [
        "",
        "pencil",
        "a.b.c",
        "..",
        "e30.e30.",
        "eyJhbGciOiJub25lIn0.e30",
        "eyJhbGciOiJub25lIn0...",
        "e30=.e30.x",
    ] {
        assert!(!is_token(password.as_bytes()), "{password}");
    }
}

#[test]
fn key_files_are_parsed_in_all_common_formats() {
    let signer = Signer::rsa();
    let token = signer.token(&json!({ "alg": "PS256", "kid": "any" }), &claims());
    let pem = RSA_PUBLIC;
    assert!(check(&token, &Keys::read(pem.as_bytes()).unwrap()).is_ok());
    for algorithm in [&rcgen::PKCS_ECDSA_P256_SHA256, &rcgen::PKCS_ECDSA_P384_SHA384, &rcgen::PKCS_ED25519] {
        let key = rcgen::KeyPair::generate_for(algorithm).unwrap();
        let certificate = rcgen::CertificateParams::default().self_signed(&key).unwrap().pem();
        let both = format!("\u{feff}{certificate}{pem}");
        let keys = Keys::read(both.as_bytes()).unwrap();
        assert_eq!((keys.0.len(), check(&token, &keys).is_ok()), (2, true));
        assert!(keys.0.contains(&Keys::read(key.public_key_pem().as_bytes()).unwrap().0[0]));
    }
    let short = json!({ "kty": "RSA", "n": base64url([255; 128]), "e": "AQAB" });
    let many = json!({ "keys": vec![signer.jwk(); MAX_KEYS + 1] }).to_string();
    for (text, expected) in [
        ("", "is neither a JWKS (JSON with \"keys\") nor PEM"),
        ("pencil", "is neither a JWKS (JSON with \"keys\") nor PEM"),
        ("{}", "is not a valid JWKS: missing field `keys`"),
        (&json!({ "keys": [short] }).to_string(), "has no key that can verify tokens"),
        (&many, "has more than 100 keys"),
        (RSA, "has an invalid or unsupported PEM section PRIVATE KEY"),
        (
            "-----BEGIN PUBLIC KEY-----\nAAAA\n-----END PUBLIC KEY-----\n",
            "has an invalid or unsupported PEM section PUBLIC KEY",
        ),
    ] {
        let error = Keys::read(text.as_bytes()).unwrap_err().to_string();
        assert!(error.starts_with(expected), "{error}");
    }
    assert!(!format!("{:?}", Signer::Secret(SECRET).keys()).contains("secret"));
    assert!(
        Keys::secret(format!("{SECRET}\r\n").as_bytes())
            .is_ok_and(|keys| keys == Signer::Secret(SECRET).keys())
    );
    for wrong in ["too short\n", &format!("{SECRET}\n{SECRET}"), &"\n".repeat(40)] {
        assert_eq!(Keys::secret(wrong.as_bytes()), Err(KeysError::Secret));
    }
}

proptest! {
    #[test]
    fn arbitrary_bytes_never_authenticate(bytes in proptest::collection::vec(any::<u8>(), 0..300)) {
        let keys = Signer::Secret(SECRET).keys();
        prop_assert!(validation().check(&bytes, &keys, NOW).is_err());
        let _any = (Keys::read(&bytes), Keys::secret(&bytes), is_token(&bytes));
    }

    #[test]
    fn arbitrary_claims_do_not_panic(header in ".{0,40}", body in "\\PC{0,200}", name in "[a.]{0,12}") {
        let token = format!("{}.{}.{}", base64url(header), base64url(&body), base64url("x"));
        prop_assert!(check(&token, &Signer::Secret(SECRET).keys()).is_err());
        if let Ok(Value::Object(claims)) = serde_json::from_str(&body) {
            let _any = Claims(claims).get(&name);
        }
    }

    #[test]
    fn a_modified_token_is_rejected(at in 0_usize..200, to in proptest::char::range('A', 'z')) {
        let signer = Signer::Secret(SECRET);
        let token = signer.token(&json!({ "alg": "HS256" }), &claims());
        let mut changed = token.clone().into_bytes();
        let at = at % changed.len();
        changed[at] = u8::try_from(u32::from(to)).unwrap();
        let same = changed == token.as_bytes();
        prop_assert_eq!(validation().check(&changed, &signer.keys(), NOW).is_ok(), same);
    }
}
