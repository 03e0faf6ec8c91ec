//! Converts the `http_*` options to `[auth.http]`. Start at [`add`].

use super::options::{Checks, Options};
use crate::backends::{Backends, MAX_TIMEOUT_S, address};
use crate::report::{Report, Severity};
use crate::section::Section;

/// Adds the table, or returns the reason why that is impossible.
pub(super) fn add(
    options: Options<'_>,
    checks: Checks,
    backends: &mut Backends,
    report: &mut Report,
) -> Result<(), String> {
    let has_superusers = checks.superuser && options.get("http_superuser_uri").is_some();
    if !checks.user && !checks.acl && !has_superusers {
        return Ok(());
    }
    let origin = origin(options, report)?;
    backends.reserve_port(&origin);
    let url = |name: &str| match options.required(name)? {
        path if path.starts_with('/') && !path.contains("${") && !path.contains(' ') => {
            Ok(format!("{origin}{path}"))
        }
        _ => Err(format!("{name} is not a literal path that begins with /")),
    };
    let is_form = options.text("http_params_mode") == Some("form");
    let method = options.text("http_method").filter(|method| !is_form && matches!(*method, "GET" | "PUT"));
    let response = options.text("http_response_mode").unwrap_or("status");
    // Taking a misspelled mode as `status` would turn every denial in a response body into a permission.
    if !matches!(response, "status" | "text" | "json") {
        return Err("http_response_mode is not status, text or json".to_owned());
    }
    let mut section = Section::new("[auth.http]");
    section.set("response", response);
    let timeout_s = options.text("http_timeout").and_then(|text| text.parse::<u32>().ok());
    section.set("timeout", timeout_s.unwrap_or(5).clamp(1, MAX_TIMEOUT_S));
    for (is_used, key, path) in [
        (checks.user, "url", "http_getuser_uri"),
        (has_superusers, "superuser_url", "http_superuser_uri"),
        (checks.acl, "acl_url", "http_aclcheck_uri"),
    ] {
        section.set_some(key, is_used.then(|| url(path)).transpose()?);
    }
    let prefixes = [(checks.user || has_superusers).then_some(""), checks.acl.then_some("acl_")];
    for prefix in prefixes.into_iter().flatten() {
        let agent = options.text("http_user_agent").map(|agent| vec![format!("User-Agent: {agent}")]);
        section.set_some(&format!("{prefix}method"), method.map(str::to_lowercase));
        section.set_some(&format!("{prefix}encoding"), is_form.then_some("form"));
        section.set_some(&format!("{prefix}headers"), agent);
    }
    let cache_s = |name| options.cache_s(name).unwrap_or(0);
    section.set_some("cache", checks.user.then(|| cache_s("auth_cache_seconds")));
    section.set_some("acl_cache", (checks.acl || has_superusers).then(|| cache_s("acl_cache_seconds")));
    backends.sections.push(section);
    Ok(())
}

/// Returns the scheme, host and port of the service.
fn origin(options: Options<'_>, report: &mut Report) -> Result<String, String> {
    let address = address(options.required("http_host")?, options.required("http_port")?);
    let address = address.ok_or("http_host and http_port are not a host name and a port")?;
    if !options.is_true("http_with_tls") {
        return Ok(format!("http://{address}"));
    }
    if !options.is_true("http_verify_peer") {
        let explanation =
            "zwerm always verifies the certificate of the service. Set auth.http.ca for a private CA.";
        options.note(Severity::Attention, "http_verify_peer", explanation, report);
    }
    Ok(format!("https://{address}"))
}
