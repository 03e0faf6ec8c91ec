//! Bug injection for mutation tests: the simulation disables one of the broker's safety rules, and checks that the
//! oracle notices.
//!
//! Both macros expand to nothing unless a build has the feature `enabled` and debug assertions. `./tests/run` makes such a
//! build. The second condition keeps the bugs out of a release build even with `--all-features`. To read the
//! product, skip their statements. Start at [`inject_bug!`].

pub mod crash;
mod rules;

pub use rules::{Rule, break_rule, is_broken, route_hash_mask, shorten_route_hashes};

/// Whether this build contains the injected bugs.
pub const IS_ENABLED: bool = cfg!(all(feature = "enabled", debug_assertions));

/// Compiles its contents only into builds that contain the injected bugs.
#[cfg(all(feature = "enabled", debug_assertions))]
#[macro_export]
macro_rules! test_hook {
    ($($code:tt)*) => { $($code)* };
}

/// Compiles its contents only into builds that contain the injected bugs.
#[cfg(not(all(feature = "enabled", debug_assertions)))]
#[macro_export]
macro_rules! test_hook {
    ($($code:tt)*) => {};
}

/// Says what goes wrong while a [`Rule`] is disabled.
///
/// `inject_bug!(OneOwner, return)` runs an expression, and `inject_bug!(RouteWithLease, has_lease = true)` shadows a
/// local variable. In the first form, `if CONDITION` may follow the rule.
#[macro_export]
macro_rules! inject_bug {
    ($($rule:ident)|+, $variable:ident = $wrong:expr) => {
        $crate::test_hook! {
            let $variable = if $($crate::is_broken($crate::Rule::$rule))||+ { $wrong } else { $variable };
        }
    };
    ($($rule:ident)|+ $(if $condition:expr)?, $bug:expr) => {
        $crate::test_hook! {
            if ($($crate::is_broken($crate::Rule::$rule))||+) $(&& $condition)? {
                $bug;
            }
        }
    };
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    /// Returns whether the hooks reach the compiler in a build with these options.
    fn compiles_hooks(options: &[&str]) -> bool {
        let directory = tempfile::tempdir().unwrap();
        let rustc = |arguments: &[&str]| {
            let mut command = Command::new("rustc");
            command.args(["--edition=2024", "--crate-type=lib", "--emit=metadata"]).args(options);
            command.args(arguments).current_dir(&directory).output().unwrap()
        };
        let library = rustc(&[concat!(env!("CARGO_MANIFEST_DIR"), "/src/lib.rs"), "--crate-name=bugs"]);
        assert!(library.status.success(), "{library:?}");
        let source = r#"pub fn kick() { bugs::inject_bug!(OneOwner, compile_error!("injected")); }"#;
        std::fs::write(directory.path().join("product.rs"), source).unwrap();
        !rustc(&["product.rs", "--extern=bugs=libbugs.rmeta"]).status.success()
    }

    #[test]
    fn bugs_need_both_the_feature_and_debug_assertions() {
        let feature = r#"--cfg=feature="enabled""#;
        assert!(compiles_hooks(&[feature, "-Cdebug-assertions=on"]));
        assert!(!compiles_hooks(&[feature, "-Cdebug-assertions=off"]));
        assert!(!compiles_hooks(&["-Cdebug-assertions=on"]));
    }
}
