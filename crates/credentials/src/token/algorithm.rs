//! JWT signature algorithms, and verification for each key type. Start at [`Material::verify`].

use ring::digest::{self, Digest};
use ring::hmac;
use ring::signature::{
    ECDSA_P256_SHA256_FIXED, ECDSA_P384_SHA384_FIXED, ED25519, RSA_PKCS1_2048_8192_SHA256,
    RSA_PKCS1_2048_8192_SHA384, RSA_PKCS1_2048_8192_SHA512, RSA_PSS_2048_8192_SHA256,
    RSA_PSS_2048_8192_SHA384, RSA_PSS_2048_8192_SHA512, RsaParameters, RsaPublicKeyComponents,
    UnparsedPublicKey, VerificationAlgorithm,
};

/// The supported algorithms (RFC 7518 section 3.1, RFC 8037, RFC 9864). `none` is deliberately absent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Algorithm {
    Rs256,
    Rs384,
    Rs512,
    Ps256,
    Ps384,
    Ps512,
    Es256,
    Es384,
    EdDsa,
    Hs256,
    Hs384,
    Hs512,
}

impl Algorithm {
    pub(super) fn from_name(name: &str) -> Option<Self> {
        Some(match name {
            "RS256" => Self::Rs256,
            "RS384" => Self::Rs384,
            "RS512" => Self::Rs512,
            "PS256" => Self::Ps256,
            "PS384" => Self::Ps384,
            "PS512" => Self::Ps512,
            "ES256" => Self::Es256,
            "ES384" => Self::Es384,
            "EdDSA" | "Ed25519" => Self::EdDsa,
            "HS256" => Self::Hs256,
            "HS384" => Self::Hs384,
            "HS512" => Self::Hs512,
            _ => return None,
        })
    }

    fn rsa(self) -> Option<&'static RsaParameters> {
        Some(match self {
            Self::Rs256 => &RSA_PKCS1_2048_8192_SHA256,
            Self::Rs384 => &RSA_PKCS1_2048_8192_SHA384,
            Self::Rs512 => &RSA_PKCS1_2048_8192_SHA512,
            Self::Ps256 => &RSA_PSS_2048_8192_SHA256,
            Self::Ps384 => &RSA_PSS_2048_8192_SHA384,
            Self::Ps512 => &RSA_PSS_2048_8192_SHA512,
            _ => return None,
        })
    }

    fn hmac(self) -> Option<hmac::Algorithm> {
        Some(match self {
            Self::Hs256 => hmac::HMAC_SHA256,
            Self::Hs384 => hmac::HMAC_SHA384,
            Self::Hs512 => hmac::HMAC_SHA512,
            _ => return None,
        })
    }
}

/// The key material for verifying signatures.
#[derive(Clone, PartialEq, Eq)]
pub(super) enum Material {
    /// The components are big-endian, without leading zeros.
    Rsa {
        modulus: Vec<u8>,
        exponent: Vec<u8>,
    },
    /// An uncompressed point.
    P256(Vec<u8>),
    P384(Vec<u8>),
    Ed25519(Vec<u8>),
    /// An HMAC secret, which can also sign tokens.
    Secret(Vec<u8>),
}

impl Material {
    /// A hash that identifies the key, whatever its ID or file format.
    pub(super) fn digest(&self) -> Digest {
        let (Self::Rsa { modulus: bytes, .. }
        | Self::P256(bytes)
        | Self::P384(bytes)
        | Self::Ed25519(bytes)
        | Self::Secret(bytes)) = self;
        // HMAC replaces a long secret with its plain hash, so without the prefix the result could sign tokens.
        digest::digest(&digest::SHA256, &[b"zwerm key fingerprint".as_slice(), bytes].concat())
    }

    /// Returns whether `algorithm` can be used with this type of key.
    pub(super) fn supports(&self, algorithm: Algorithm) -> bool {
        match self {
            Self::Rsa { .. } => algorithm.rsa().is_some(),
            Self::P256(_) => algorithm == Algorithm::Es256,
            Self::P384(_) => algorithm == Algorithm::Es384,
            Self::Ed25519(_) => algorithm == Algorithm::EdDsa,
            Self::Secret(_) => algorithm.hmac().is_some(),
        }
    }

    /// Returns whether `signature` is valid for `message` under this key.
    pub(super) fn verify(&self, algorithm: Algorithm, message: &[u8], signature: &[u8]) -> bool {
        let public = |scheme: &'static dyn VerificationAlgorithm, key: &[u8]| {
            UnparsedPublicKey::new(scheme, key).verify(message, signature).is_ok()
        };
        if !self.supports(algorithm) {
            return false;
        }
        match self {
            Self::Rsa { modulus, exponent } => algorithm.rsa().is_some_and(|parameters| {
                let key = RsaPublicKeyComponents { n: modulus, e: exponent };
                key.verify(parameters, message, signature).is_ok()
            }),
            Self::P256(point) => public(&ECDSA_P256_SHA256_FIXED, point),
            Self::P384(point) => public(&ECDSA_P384_SHA384_FIXED, point),
            Self::Ed25519(key) => public(&ED25519, key),
            Self::Secret(secret) => algorithm.hmac().is_some_and(|scheme| {
                let key = hmac::Key::new(scheme, secret);
                hmac::verify(&key, message, signature).is_ok()
            }),
        }
    }
}
