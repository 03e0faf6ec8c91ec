//! Formats tables and their cells for reports.

/// Formats a duration in milliseconds as seconds.
pub(crate) fn seconds(milliseconds: u128) -> String {
    format!("{}.{:02} s", milliseconds / 1000, milliseconds % 1000 / 10)
}

/// Formats a Markdown table.
pub(crate) fn markdown<const N: usize>(
    columns: [&str; N],
    rows: impl Iterator<Item = [String; N]>,
) -> String {
    let head = [columns.join(" | "), ["---"; N].join(" | ")];
    head.into_iter()
        .chain(rows.map(|cells| cells.join(" | ")))
        .map(|cells| format!("| {cells} |\n"))
        .collect()
}
