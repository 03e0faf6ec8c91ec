//! Inserts batches, each with one statement and therefore in one transaction.

use zwerm_connector::{
    BatchLimits, Context, Failure, FailureKind, Message, Rejection, Rejections, SendError, Sifting, Sink,
};

use crate::columns::{Cell, Row};
use crate::connection::Connection;
use crate::settings::Settings;
use crate::table::Insert;

/// One worker's connection to a table.
pub(crate) struct PostgresSink<'a> {
    settings: &'a Settings,
    context: &'a Context,
    open: Option<(Connection, Insert)>,
}

impl<'a> PostgresSink<'a> {
    pub(crate) fn new(settings: &'a Settings, context: &'a Context) -> Self {
        Self { settings, context, open: None }
    }

    async fn insert(&mut self, rows: &[Row]) -> Result<(), SendError> {
        let (connection, insert) =
            self.open.as_mut().ok_or_else(|| Failure::temporary("not connected to PostgreSQL"))?;
        match insert.execute(connection, self.settings, rows).await {
            // The table may have been altered or replaced. That is no failure if a new statement works.
            Err(SendError::Failed(failure)) if failure.kind == FailureKind::Configuration => {
                *insert = Insert::prepare(connection, self.settings).await?;
                insert.execute(connection, self.settings, rows).await
            }
            result => result,
        }
    }
}

impl Sink for PostgresSink<'_> {
    type Item = Row;

    fn limits(&self) -> BatchLimits {
        self.settings.limits
    }

    async fn connect(&mut self) -> Result<String, Failure> {
        let connection = Connection::open(self.settings, self.context).await?;
        let insert = Insert::prepare(&connection, self.settings).await?;
        let description = connection.description.clone();
        self.open = Some((connection, insert));
        Ok(description)
    }

    fn prepare(&mut self, message: &Message) -> Result<(Row, usize), Rejection> {
        let row = self.settings.layout.row(message)?;
        let size = row.iter().map(Cell::size).sum();
        Ok((row, size))
    }

    async fn send(&mut self, batch: &[Row]) -> Result<(), SendError> {
        let result = self.insert(batch).await;
        if result.as_ref().is_err_and(|error| !error.is_rejection()) {
            self.open = None;
        }
        result
    }

    async fn sift(&mut self, batch: &[Row], sifting: Sifting) -> Option<Result<Rejections, SendError>> {
        let (connection, insert) = self.open.as_ref()?;
        match insert.sift(connection, self.settings, batch, sifting).await {
            // The table has been altered, or the user may not run PL/pgSQL. An ordinary insert handles both.
            Err(SendError::Failed(failure)) if failure.kind == FailureKind::Configuration => None,
            result => {
                if result.as_ref().is_err_and(|error| !error.is_rejection()) {
                    self.open = None;
                }
                Some(result)
            }
        }
    }
}
