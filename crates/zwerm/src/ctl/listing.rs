//! Prints a list of the API page by page, so that the first rows appear at once and memory does not grow with the list.
//!
//! Start at [`Listing::print`].

use clap::Args;
use serde::Serialize;
use serde::de::DeserializeOwned;
use zwerm_api_types::{Missing, Page};
use zwerm_terminal::{escape_json, note, print_part};

use super::target::{NodeClient, with_query};
use crate::status::table::Table;

/// The largest page that the API returns.
const MAX_PAGE: u64 = 1000;

/// The option that ends a list early.
#[derive(Debug, Clone, Copy, Args)]
pub(super) struct Limit {
    /// Print at most this many items [default: all]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    limit: Option<u64>,
}

/// The parameters that select a page.
#[derive(Serialize)]
struct Position {
    limit: u64,
    after: Option<String>,
}

/// A list to print.
pub(super) struct Listing<'a> {
    /// The path with all parameters except `limit` and `after`.
    pub(super) path: String,
    pub(super) limit: Limit,
    /// Whether to print one JSON array instead of a table.
    pub(super) json: bool,
    pub(super) headings: &'static [&'static str],
    /// What to say instead of an empty table.
    pub(super) if_empty: &'a str,
}

impl Listing<'_> {
    /// Follows the cursors until the list ends or the limit is reached. `row` returns the escaped cells of an item.
    pub(super) async fn print<T: Serialize + DeserializeOwned>(
        self,
        node: &NodeClient,
        row: impl Fn(&T) -> Vec<String>,
    ) -> anyhow::Result<()> {
        let limit = self.limit.limit.unwrap_or(u64::MAX);
        let mut table = GrowingTable::new(self.headings);
        let mut printed = 0;
        let mut after = None;
        let mut reported = Vec::new();
        loop {
            let position = Position { limit: (limit - printed).min(MAX_PAGE), after };
            let Page::<T> { items, next, mut missing, .. } =
                node.inspect(&with_query(&self.path, &position)?).await?;
            missing.retain(|part| !reported.contains(&part.name));
            report_missing(&missing);
            reported.extend(missing.into_iter().map(|part| part.name));
            print_part(if self.json {
                json_items(&items, printed)?
            } else {
                table.extend(items.iter().map(&row))
            })?;
            printed += items.len() as u64;
            after = next;
            if after.is_none() || printed >= limit {
                break;
            }
        }
        if self.json {
            return print_part(if printed == 0 { "[]\n" } else { "\n]\n" });
        }
        if printed == 0 {
            note(self.if_empty);
        } else if after.is_some() {
            note(&format!("stopped at --limit {limit}; there may be more"));
        }
        Ok(())
    }
}

/// Formats the next elements of a JSON array, of which `printed` have been written.
fn json_items(items: &[impl Serialize], printed: u64) -> anyhow::Result<String> {
    let mut text = String::new();
    for (item, index) in items.iter().zip(printed..) {
        text += if index == 0 { "[\n  " } else { ",\n  " };
        text += &escape_json(&serde_json::to_string_pretty(item)?).replace('\n', "\n  ");
    }
    Ok(text)
}

/// Says on standard error which nodes and shards a result does not cover.
pub(super) fn report_missing(missing: &[Missing]) {
    for part in missing {
        note(&format!("results are incomplete: {}", part.message));
    }
}

/// A table that is printed in parts. Its columns widen when a later part needs it, and never narrow.
pub(super) struct GrowingTable {
    headings: &'static [&'static str],
    /// The widest cell of each column so far.
    widest: Vec<String>,
    has_printed_headings: bool,
}

impl GrowingTable {
    pub(super) fn new(headings: &'static [&'static str]) -> Self {
        Self::with_widths(headings, &[])
    }

    /// Creates a table whose first columns have at least these widths.
    pub(super) fn with_widths(headings: &'static [&'static str], widths: &[usize]) -> Self {
        let blank = |column| " ".repeat(widths.get(column).copied().unwrap_or_default());
        Self { headings, widest: (0..headings.len()).map(blank).collect(), has_printed_headings: false }
    }

    /// Formats more rows. The first row of the table is preceded by the headings.
    pub(super) fn extend(&mut self, rows: impl IntoIterator<Item = Vec<String>>) -> String {
        let mut table = Table::new(self.headings);
        let mut added = 0;
        for row in rows {
            for (widest, cell) in self.widest.iter_mut().zip(&row) {
                if cell.chars().count() > widest.chars().count() {
                    widest.clone_from(cell);
                }
            }
            table.row(row);
            added += 1;
        }
        if added == 0 {
            return String::new();
        }
        // This row only determines the widths, and is cut off again.
        table.row(self.widest.clone());
        let skipped = usize::from(std::mem::replace(&mut self.has_printed_headings, true));
        table.draw().split_inclusive('\n').take(1 + added).skip(skipped).collect()
    }
}

/// Formats a whole table, or nothing if it has no rows.
pub(super) fn table(
    headings: &'static [&'static str],
    rows: impl IntoIterator<Item = Vec<String>>,
) -> String {
    GrowingTable::new(headings).extend(rows)
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn later_parts_keep_the_columns_and_omit_the_headings() {
        let row = |name: &str, number: &str| vec![name.to_owned(), number.to_owned()];
        let mut table = GrowingTable::new(&["<NAME", ">N"]);
        assert_eq!(table.extend([]), "");
        assert_eq!(table.extend([row("pump-17", "100")]), "NAME       N\npump-17  100\n");
        assert_eq!(table.extend([row("a", "1"), row("b", "2")]), "a          1\nb          2\n");
    }

    #[test]
    fn pages_form_one_json_array() {
        let items = [json!({"id": "a\u{9b}"}), json!({"id": "b\n"}), json!({"id": "c"})];
        let pages = [json_items(&items[..0], 0), json_items(&items[..2], 0), json_items(&items[2..], 2)];
        let text = pages.map(Result::unwrap).concat() + "\n]\n";
        assert!(text.is_ascii(), "{text}");
        assert_eq!(serde_json::from_str::<Vec<Value>>(&text).unwrap(), items);
    }
}
