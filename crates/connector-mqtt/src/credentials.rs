//! The client ID, user name and password of a bridge, including Azure's shared access signatures (SAS).

use std::time::{Duration, SystemTime};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use ring::{digest, hmac};
use serde::Deserialize;
use url::form_urlencoded::byte_serialize;
use zwerm_connector::{Context, Failure, SecretFile, Secrets};

/// The version of IoT Hub's API that the default user name asks for.
const IOT_HUB_API_VERSION: &str = "2021-04-12";

/// The setting `azure_sas`.
#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct AzureSas {
    key_file: SecretFile,
    #[serde(default = "one_hour")]
    pub(crate) ttl_s: u32,
    /// The shared access policy that the key belongs to, or `None` for the key of the device.
    policy: Option<String>,
}

fn one_hour() -> u32 {
    3_600
}

/// Where the password comes from.
#[derive(Debug)]
pub(crate) enum Password {
    None,
    File(SecretFile),
    AzureSas(AzureSas),
}

/// How a bridge identifies itself.
#[derive(Debug)]
pub(crate) struct Credentials {
    pub(crate) client_id: Option<String>,
    pub(crate) user: Option<String>,
    pub(crate) password: Password,
    /// Whether the client is a device of Azure IoT Hub, which determines the default user name.
    pub(crate) is_iot_hub: bool,
}

impl Credentials {
    /// Returns the file that contains the password or key.
    pub(crate) fn file(&self) -> Option<&SecretFile> {
        match &self.password {
            Password::None => None,
            Password::File(file) | Password::AzureSas(AzureSas { key_file: file, .. }) => Some(file),
        }
    }

    /// Returns the client ID of a worker, which is the same on every node.
    pub(crate) fn client_id(&self, context: &Context) -> String {
        match (&self.client_id, context.worker) {
            (Some(id), 0) => id.clone(),
            (Some(id), worker) => format!("{id}_{worker}"),
            (None, worker) => generated_client_id(context, &worker.to_string()),
        }
    }

    /// Returns the user name for a host.
    pub(crate) fn user(&self, host: &str) -> Option<String> {
        let device = self.client_id.as_ref().filter(|_| self.is_iot_hub);
        let of_device = || device.map(|device| format!("{host}/{device}/?api-version={IOT_HUB_API_VERSION}"));
        self.user.clone().or_else(of_device)
    }

    /// Reads or generates the password for a host.
    pub(crate) async fn password(&self, secrets: &Secrets, host: &str) -> Result<Option<Bytes>, Failure> {
        let Some(file) = self.file() else { return Ok(None) };
        let secret = secrets.read(file).await?;
        let Password::AzureSas(sas) = &self.password else {
            return Ok(Some(secret.text()?.to_owned().into()));
        };
        let key = STANDARD.decode(secret.text()?.trim()).map_err(|_| {
            Failure::configuration(format!("{file} must contain only the key, in Base64 as Azure shows it"))
        })?;
        let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_secs();
        // The client ID of a module is `DEVICE/MODULE`.
        let identity = self.client_id.as_deref().unwrap_or_default().replacen('/', "/modules/", 1);
        let resource = format!("{host}/devices/{identity}");
        Ok(Some(sas.token(&key, &resource, now + u64::from(sas.ttl_s)).into()))
    }

    /// Returns how long a connection may last before it needs a new password.
    pub(crate) fn renewal(&self) -> Option<Duration> {
        let Password::AzureSas(sas) = &self.password else { return None };
        Some(Duration::from_secs(sas.ttl_s.into()) * 4 / 5)
    }
}

/// Returns an ID of at most 23 letters and digits, which every broker must accept. It differs by cluster, connector and
/// `purpose`.
pub(crate) fn generated_client_id(context: &Context, purpose: &str) -> String {
    let identity = format!("{}/{}/{purpose}", context.cluster_id, context.name);
    let hash = digest::digest(&digest::SHA256, identity.as_bytes());
    let hash = hex::encode(&hash.as_ref()[..5]);
    let name: String = context.name.chars().filter(char::is_ascii_alphanumeric).take(8).collect();
    format!("zwerm{name}{hash}")
}

impl AzureSas {
    fn token(&self, key: &[u8], resource: &str, expiry_s: u64) -> String {
        let escape = |text: &str| byte_serialize(text.as_bytes()).collect::<String>();
        let resource = escape(resource);
        let signed = format!("{resource}\n{expiry_s}");
        let signature = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, key), signed.as_bytes());
        let signature = escape(&STANDARD.encode(signature));
        let policy = self.policy.as_deref().map(|name| format!("&skn={}", escape(name))).unwrap_or_default();
        format!("SharedAccessSignature sr={resource}&sig={signature}&se={expiry_s}{policy}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The signature was computed with Python's `hmac` module.
    #[test]
    fn token_signs_the_escaped_resource_and_the_expiry() {
        let key_file = "key".to_owned().try_into().unwrap();
        let sas = AzureSas { key_file, ttl_s: 60, policy: Some("device".to_owned()) };
        assert_eq!(
            sas.token(b"key", "hub.example/devices/press-4", 1_700_000_000),
            "SharedAccessSignature sr=hub.example%2Fdevices%2Fpress-4\
             &sig=ovS1GAqSmHlxjD%2B10PXhj%2BystNqXIcLAXvRGD0iQBMM%3D&se=1700000000&skn=device"
        );
    }
}
