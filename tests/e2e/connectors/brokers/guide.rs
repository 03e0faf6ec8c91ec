//! Reads the examples in the guide, so that the tests run what users copy.

use std::fs;
use std::net::SocketAddr;

use anyhow::{Context, Result};
use zwerm_harness::repository;

/// Returns the code block that contains this line.
pub(super) fn code_block(line: &str) -> Result<String> {
    let guide = fs::read_to_string(repository().join("docs/guides/bridging.md"))?;
    let mut blocks = guide.split("```").skip(1).step_by(2).filter_map(|block| block.split_once('\n'));
    let found = blocks.find(|(_, code)| code.lines().any(|candidate| candidate == line));
    Ok(found.with_context(|| format!("no example in the guide contains {line}"))?.1.to_owned())
}

/// Replaces the line that starts with `key`.
pub(super) fn replace_line(code: &str, key: &str, replacement: &str) -> Result<String> {
    let line = code.lines().find(|line| line.starts_with(key));
    Ok(code.replace(line.with_context(|| format!("the example has no {key}"))?, replacement))
}

/// Returns the common example with this name and address, and with the broker's own settings if the guide has any.
pub(super) fn connector(name: &str, address: SocketAddr) -> Result<String> {
    let name = format!("name = \"{name}\"");
    let settings = code_block(&name).unwrap_or(name);
    let example = replace_line(&code_block("[[connector]]")?, "name", settings.trim_end())?;
    replace_line(&example, "address", &format!("address = [\"mqtt://{address}\"]"))
}
