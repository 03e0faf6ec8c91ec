//! Parses `log.level` into a filter for the server log.

use tracing_subscriber::EnvFilter;
use tracing_subscriber::filter::LevelFilter;

/// Parses `log.level`. A bare level applies to zwerm and the `audit` target. Libraries log only errors, unless a
/// directive names them. Without a bare level, all other targets log their errors.
///
/// Returns `None` unless every directive is a level or has the form `target=level`.
#[must_use]
pub fn log_filter(level: &str) -> Option<EnvFilter> {
    let mut directives = vec!["error".to_owned()];
    for directive in level.split(',').map(str::trim) {
        // `EnvFilter` would take a mistyped level for a target, and so hide nearly everything.
        directives.push(match directive.rsplit_once('=') {
            Some((_, level)) => parse_level(level).map(|_| directive.to_owned())?,
            None => match parse_level(directive)? {
                LevelFilter::OFF => "off".to_owned(),
                level => format!("error,zwerm={level},audit={level}"),
            },
        });
    }
    EnvFilter::builder().parse(directives.join(",")).ok()
}

/// Parses a level. `LevelFilter` alone would read an empty string as `error`.
fn parse_level(text: &str) -> Option<LevelFilter> {
    text.parse().ok().filter(|_| !text.is_empty())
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
        assert_eq!(shown("zwerm_gateway=trace"), "error zwerm_gateway=trace");
    }

    #[test]
    fn a_mistyped_or_missing_level_is_invalid() {
        for level in
            ["warning", "warning,zwerm_raft=debug", "info,openraft", "loud=very", "zwerm_raft=", "info,", ""]
        {
            assert!(log_filter(level).is_none(), "{level}");
        }
    }
}
