//! Reads a table's columns and indexes from the catalog, and builds the statement that inserts a batch.
//!
//! Start at [`Insert::prepare`].

use std::collections::{BTreeSet, HashMap};

use zwerm_connector::{Failure, Rejections, SendError, Sifting};

use crate::array::{Array, Encoding, parameters};
use crate::columns::Row;
use crate::connection::{Connection, get, limited};
use crate::conversion::Conversion;
use crate::errors;
use crate::settings::{Settings, quote, quote_all};
use crate::sift::Sift;

/// The name of each column, and its [`ColumnType`]. Domains are resolved, and length modifiers are left
/// out, because a cast to either would truncate a value that is too long. Assigning it to the column rejects it instead.
const COLUMNS: &str = "
    WITH RECURSIVE typed (name, declared, type) AS (
        SELECT attname, atttypid, atttypid FROM pg_catalog.pg_attribute
        WHERE attrelid = pg_catalog.to_regclass($1::text) AND attnum > 0 AND NOT attisdropped
        UNION ALL
        SELECT name, declared, typbasetype FROM typed JOIN pg_catalog.pg_type t ON t.oid = type WHERE typtype = 'd'
    )
    SELECT name::text, type, nspname::text, typname::text, declared, typcategory = 'A'
    FROM typed JOIN pg_catalog.pg_type t ON t.oid = type JOIN pg_catalog.pg_namespace n ON n.oid = typnamespace
    WHERE typtype <> 'd'";

/// The key columns of each index that `ON CONFLICT` can use.
const UNIQUE_INDEXES: &str = "
    SELECT ARRAY(
        SELECT attname::text FROM pg_catalog.pg_attribute
        WHERE attrelid = indrelid AND attnum = ANY ((indkey::int2[])[0:indnkeyatts - 1])
    )
    FROM pg_catalog.pg_index
    WHERE indrelid = pg_catalog.to_regclass($1::text)
        AND indisunique AND indisvalid AND indimmediate AND indpred IS NULL AND indexprs IS NULL";

/// The type of a column.
#[derive(Debug)]
pub(crate) struct ColumnType {
    oid: u32,
    /// The name, quoted for SQL.
    name: String,
    /// The OID before domains are resolved.
    declared: u32,
    is_array: bool,
}

/// Returns the columns of the table by name, or none if it does not exist.
pub(crate) async fn read_columns(
    connection: &Connection,
    table: &str,
) -> Result<HashMap<String, ColumnType>, Failure> {
    let mut columns = HashMap::new();
    for row in connection.query(COLUMNS, table).await? {
        let name = format!("{}.{}", quote(&get::<String>(&row, 2)?), quote(&get::<String>(&row, 3)?));
        columns.insert(
            get(&row, 0)?,
            ColumnType { oid: get(&row, 1)?, name, declared: get(&row, 4)?, is_array: get(&row, 5)? },
        );
    }
    Ok(columns)
}

async fn check_unique_index(connection: &Connection, settings: &Settings) -> Result<(), Failure> {
    let Settings { table, idempotency_key, .. } = settings;
    if idempotency_key.is_empty() {
        return Ok(());
    }
    for row in connection.query(UNIQUE_INDEXES, table).await? {
        if BTreeSet::from_iter(get::<Vec<String>>(&row, 0)?) == *idempotency_key {
            return Ok(());
        }
    }
    Err(Failure::configuration(format!(
        "the table {table} has no unique index on exactly the columns of idempotency_key; run CREATE UNIQUE \
         INDEX ON {table} ({}), or change idempotency_key, which must include the partition columns of a \
         partitioned table",
        quote_all(idempotency_key)
    )))
}

/// The statement, which takes one array per column.
pub(crate) struct Insert {
    sql: String,
    /// A query with the same parameters, which returns the converted values as text.
    preview: String,
    sift: Sift,
    encodings: Vec<Encoding>,
}

impl Insert {
    /// Fails if the table, a column or the unique index is missing.
    pub(crate) async fn prepare(connection: &Connection, settings: &Settings) -> Result<Self, Failure> {
        let Settings { table, layout, .. } = settings;
        let found = read_columns(connection, table).await?;
        if found.is_empty() {
            let how =
                if layout.is_default { " with `zwerm ctl connector test NAME --create-table`" } else { "" };
            return Err(Failure::configuration(format!(
                "the table {table} does not exist; create it{how}, or correct the setting table, which is \
                 case-sensitive"
            )));
        }
        let mut columns = Vec::new();
        for (name, mapping) in &layout.columns {
            let column_type = found.get(name).ok_or_else(|| {
                Failure::configuration(format!(
                    "the table {table} has no column {}; add it, or list the table's columns in the setting \
                     columns",
                    quote(name)
                ))
            })?;
            let conversion =
                Conversion::choose(column_type.oid, column_type.is_array, settings.url.has_date_style);
            columns.push((Encoding::choose(&mapping.source, column_type.oid, conversion), column_type));
        }
        check_unique_index(connection, settings).await?;
        Ok(Self::new(settings, &columns))
    }

    /// If the type of a column has been altered, the statement inserts nothing and returns no row. Its old casts could round
    /// or reject values that the new type can hold.
    fn new(settings: &Settings, columns: &[(Encoding, &ColumnType)]) -> Self {
        let Settings { table, layout, idempotency_key, .. } = settings;
        let names = || layout.columns.iter().map(|(name, _)| name);
        let list = |item: &dyn Fn(usize, Encoding, &ColumnType) -> String| {
            let items = (1..).zip(columns).map(|(number, (encoding, found))| item(number, *encoding, found));
            items.collect::<Vec<_>>().join(", ")
        };
        let casts = list(&|number, _, found| format!("c{number}::{}", found.name));
        let texts = list(&|number, _, found| format!("c{number}::{}::text", found.name));
        let arrays = list(&|number, _, _| format!("${number}"));
        let aliases = list(&|number, _, _| format!("c{number}"));
        let batch = |arrays: &str| format!("unnest({arrays}) AS batch ({aliases})");
        let comparisons = names().zip(columns).map(|(name, (_, found))| {
            format!("pg_catalog.pg_typeof((NULL::{table}).{})::oid = '{}'", quote(name), found.declared)
        });
        let is_unaltered = comparisons.collect::<Vec<_>>().join(" AND ");
        let conflict = if idempotency_key.is_empty() {
            String::new()
        } else {
            format!(" ON CONFLICT ({}) DO NOTHING", quote_all(idempotency_key))
        };
        let targets = quote_all(names());
        let insert = |arrays: &str, into: &str| {
            format!(
                "WITH inserted AS (INSERT INTO {table} ({targets}) SELECT {casts} FROM {} \
                 WHERE {is_unaltered}{conflict}) SELECT true {into} WHERE {is_unaltered}",
                batch(arrays)
            )
        };
        let encodings: Vec<_> = columns.iter().map(|(encoding, _)| *encoding).collect();
        Self {
            sql: insert(&arrays, ""),
            preview: format!("SELECT {texts} FROM {}", batch(&arrays)),
            sift: Sift::new(layout, &encodings, insert),
            encodings,
        }
    }

    /// Commits the rows that the server accepts, and returns the others.
    pub(crate) async fn sift(
        &self,
        connection: &Connection,
        settings: &Settings,
        rows: &[Row],
        sifting: Sifting,
    ) -> Result<Rejections, SendError> {
        self.sift.execute(connection, settings, &self.encodings, rows, sifting).await
    }

    /// Commits all rows or none.
    pub(crate) async fn execute(
        &self,
        connection: &Connection,
        settings: &Settings,
        rows: &[Row],
    ) -> Result<(), SendError> {
        if self.transact(connection, settings, &self.sql, rows, "COMMIT").await?.is_empty() {
            return Err(Failure::configuration("the type of a column was altered").into());
        }
        Ok(())
    }

    /// Inserts a row, rolls it back, and returns its values as the server has converted them.
    pub(crate) async fn rehearse(
        &self,
        connection: &Connection,
        settings: &Settings,
        row: Row,
    ) -> Result<Vec<Option<String>>, SendError> {
        // Deferred constraints would otherwise be checked only by a commit.
        const END: &str = "SET CONSTRAINTS ALL IMMEDIATE; ROLLBACK";
        let rows = [row];
        self.transact(connection, settings, &self.sql, &rows, END).await?;
        let converted = self.transact(connection, settings, &self.preview, &rows, END).await?;
        let values = converted.iter().flat_map(|row| (0..row.len()).map(|index| get(row, index)));
        Ok(values.collect::<Result<_, _>>()?)
    }

    /// Runs a statement in a transaction that ends with `end`. The three requests are pipelined.
    async fn transact(
        &self,
        connection: &Connection,
        settings: &Settings,
        sql: &str,
        rows: &[Row],
        end: &str,
    ) -> Result<Vec<tokio_postgres::Row>, SendError> {
        let arrays = Array::encode_rows(&self.encodings, &rows.iter()).map_err(SendError::Unconvertible)?;
        let parameters = parameters(&arrays, &self.encodings);
        let requests = connection.transaction(connection.client.query_typed(sql, &parameters), end);
        let result = limited(requests).await.map_err(SendError::TimedOut)?;
        result.map_err(|error| errors::from_insert(&error, &settings.layout, connection.password.as_ref()))
    }
}
