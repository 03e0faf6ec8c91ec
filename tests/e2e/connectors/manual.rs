//! Reads the examples in the manual, so that the tests run what users copy.

use anyhow::{Context, Result};
use toml::Table;
use zwerm_harness::repository;

/// Returns the code blocks in one language from a page in `docs/guides`.
pub(crate) fn code_blocks(page: &str, language: &str) -> Result<Vec<String>> {
    let text = std::fs::read_to_string(repository().join("docs/guides").join(page))?;
    let fence = format!("```{language}\n");
    Ok(text.split(&fence).skip(1).filter_map(|rest| Some(rest.split_once("```")?.0.to_owned())).collect())
}

/// Returns the connector `name` from a page as a TOML file, after applying the settings in `changes`.
pub(crate) fn example(page: &str, name: &str, changes: &str) -> Result<String> {
    let blocks = code_blocks(page, "toml")?;
    let block = blocks.iter().find(|block| block.contains(&format!("\nname = \"{name}\"\n")));
    let mut file: Table = block.with_context(|| format!("{page} has no connector {name}"))?.parse()?;
    let connector = file["connector"][0].as_table_mut().context("the connector is not a table")?;
    connector.extend(changes.parse::<Table>()?);
    Ok(toml::to_string(&file)?)
}
