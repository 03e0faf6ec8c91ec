//! Parses `log.level` into a filter for the server log.

use tracing_subscriber::EnvFilter;
use tracing_subscriber::filter::{LevelFilter, ParseError};

/// Crates of earlier releases, each with the crates that contain its code now. A crate's name is the target of its log
/// lines, so a filter that was written for such a release must also select these.
const MOVED_CRATES: [(&str, &[&str]); 2] = [
    ("zwerm_node", &["zwerm_server", "zwerm_terminal"]),
    ("zwerm_gateway", &["zwerm_authn", "zwerm_transport"]),
];

/// Parses `log.level`. A bare level applies to zwerm and the `audit` target. Libraries log only errors, unless a
/// directive names them. Without a bare level, all other targets log their errors.
///
/// # Errors
/// Fails if a directive is invalid.
pub fn log_filter(level: &str) -> Result<EnvFilter, ParseError> {
    let own = |directive: &str| match directive.trim().parse::<LevelFilter>() {
        Ok(LevelFilter::OFF) => "off".to_owned(),
        Ok(level) => format!("error,zwerm={level},audit={level}"),
        Err(_) => directive.trim().to_owned(),
    };
    // Of two directives for the same target the later one applies, so those that the user wrote come last.
    let mut directives = vec!["error".to_owned()];
    directives.extend(level.split(',').flat_map(for_moved_code));
    directives.extend(level.split(',').map(own));
    EnvFilter::builder().parse(directives.join(","))
}

/// Returns a warning if `log.level` names no level at all. A mistyped level is a valid filter, because any word can be a
/// module, so released versions accept it.
#[must_use]
pub fn log_level_warning(level: &str) -> Option<String> {
    let has_level =
        |directive: &str| directive.contains('=') || directive.trim().parse::<LevelFilter>().is_ok();
    (!level.split(',').any(has_level)).then(|| {
        format!(
            "log.level: {level:?} is not a level, so it is taken as a module, and all others log only errors; use error, warn, info, \
             debug or trace"
        )
    })
}

/// Returns copies of a directive for the crates that code has moved to from its target.
fn for_moved_code(directive: &str) -> impl Iterator<Item = String> {
    MOVED_CRATES.into_iter().flat_map(move |(old, successors)| {
        let rest = directive.trim().strip_prefix(old).filter(|rest| !rest.starts_with('_'));
        successors.iter().filter_map(move |successor| Some(format!("{successor}{}", rest?)))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bare_level_applies_to_zwerm_but_not_to_libraries() {
        let shown = |level| {
            let filter = log_filter(level).unwrap().to_string();
            let mut directives: Vec<_> = filter.split(',').map(ToOwned::to_owned).collect();
            directives.sort();
            directives.join(" ")
        };
        assert_eq!(shown("info"), "audit=info error zwerm=info");
        assert_eq!(shown(" debug , openraft=info"), "audit=debug error openraft=info zwerm=debug");
        assert_eq!(shown("info,openraft=error"), "audit=info error openraft=error zwerm=info");
        assert_eq!(shown("sled=trace"), "error sled=trace");
        assert_eq!(shown("off"), "off");
        assert_eq!(
            shown("zwerm_node=debug"),
            "error zwerm_node=debug zwerm_server=debug zwerm_terminal=debug"
        );
        assert_eq!(
            shown("zwerm_authn=warn,zwerm_gateway=trace"),
            "error zwerm_authn=warn zwerm_gateway=trace zwerm_transport=trace"
        );
        assert_eq!(shown("zwerm_gateway_socketio=debug"), "error zwerm_gateway_socketio=debug");
        assert!(log_filter("loud=very").is_err());
    }

    #[test]
    fn a_mistyped_level_is_reported() {
        let warning = log_level_warning("warning").unwrap();
        assert!(warning.starts_with(r#"log.level: "warning" is not a level"#), "{warning}");
        for level in ["warn", "off", "info,openraft", "zwerm_raft=debug"] {
            assert_eq!(log_level_warning(level), None, "{level}");
        }
    }
}
