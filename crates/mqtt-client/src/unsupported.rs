//! The flags of Mosquitto's clients that cannot work here. They are parsed so that the error can give the reason.

use clap::Args;
use zwerm_terminal::UsageError;

/// The end of the help of both commands.
pub(super) const HELP: &str = "\
These flags of Mosquitto's clients cannot work, because zwerm does not use OpenSSL: --psk, --psk-identity,
--tls-engine, --tls-engine-kpass-sha1 and --keyform engine. SRV lookups (-S) are not supported either.";

/// The flags that are rejected.
#[derive(Debug, Args)]
pub(super) struct UnsupportedArguments {
    #[arg(long, hide = true)]
    psk: Option<String>,
    #[arg(long, hide = true)]
    psk_identity: Option<String>,
    #[arg(long, hide = true)]
    tls_engine: Option<String>,
    #[arg(long, hide = true)]
    tls_engine_kpass_sha1: Option<String>,
    /// Format of --key; only pem is supported
    #[arg(long, value_name = "FORMAT", value_parser = ["pem", "engine"], hide_possible_values = true)]
    keyform: Option<String>,
    #[arg(short = 'S', hide = true)]
    srv: bool,
}

impl UnsupportedArguments {
    /// Fails if one of the flags was given. The error omits the value, which may be a secret.
    pub(super) fn check(&self) -> Result<(), UsageError> {
        const PSK: &str = "zwerm's TLS library has no pre-shared keys; use --cafile with a password or a client certificate";
        const ENGINE: &str =
            "engines are a feature of OpenSSL, which zwerm does not use; pass a PEM file to --key";
        let flags = [
            ("--psk", self.psk.is_some(), PSK),
            ("--psk-identity", self.psk_identity.is_some(), PSK),
            ("--tls-engine", self.tls_engine.is_some(), ENGINE),
            ("--tls-engine-kpass-sha1", self.tls_engine_kpass_sha1.is_some(), ENGINE),
            ("--keyform engine", self.keyform.as_deref() == Some("engine"), ENGINE),
            ("-S", self.srv, "zwerm resolves only host names, not SRV records; use -h and -p"),
        ];
        match flags.into_iter().find(|(_, is_given, _)| *is_given) {
            Some((flag, _, reason)) => Err(UsageError(format!("{flag} is not supported: {reason}"))),
            None => Ok(()),
        }
    }
}
