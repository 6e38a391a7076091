//! The second half of an import: the archive is restored into a new database, which then takes the place of the app's.

use super::{client::Client, error::Error, load::Archive, running::Import, throwaway::Throwaway};
use crate::databases::instance::prepare_database_command;
use holdfast_dump::{
    Plan, Report, Table,
    staging::{self, Session},
    throwaway::Step,
};
use holdfast_types::DurationMs;
use std::{future::pending, io};
use tokio::time::timeout;

/// How long each of the steps may take that go on without the client: the exchange, and the cleaning after a failure.
const LAST_STEP_TIMEOUT: DurationMs = DurationMs::from_secs(600);

impl Import<'_> {
    pub(super) async fn replace(
        &self,
        throwaway: &Throwaway<'_>,
        archive: Archive,
        client: &Client<'_>,
    ) -> Result<Report, Error> {
        client.show_progress("Copying it into a new database").await;
        let replaced = self.restore_and_exchange(throwaway, &archive).await;

        if replaced.is_err() {
            self.discard(&archive.plan).await;
        }
        let report = replaced?;

        let prepared = in_time(self.prepare_database()).await;
        prepared.map_err(|error| Error::AfterExchange(Box::new(error)))?;
        Ok(report)
    }

    async fn restore_and_exchange(
        &self,
        throwaway: &Throwaway<'_>,
        archive: &Archive,
    ) -> Result<Report, Error> {
        let report = self.unless_interrupted(self.restore(throwaway, archive)).await?;
        in_time(self.exchange()).await.map_err(|error| Error::Exchange(Box::new(error)))?;
        Ok(report)
    }

    async fn restore(&self, throwaway: &Throwaway<'_>, archive: &Archive) -> Result<Report, Error> {
        let Archive { plan, selection } = archive;
        self.sql("the creation of the new database", Session::Server, &plan.create_database()).await?;
        self.sql("the creation of the extensions", Session::Staged, &plan.create_extensions()).await?;
        self.run_pg_restore(throwaway, &selection.objects).await?;

        let apply = self.serving.program("the change of settings", Session::Importer.command());
        let settings = apply.json(&plan.settings_query()).await?;
        self.run_pg_restore(throwaway, &selection.view_rows).await?;
        self.run_pg_restore(throwaway, &selection.row_security).await?;

        let finish = self.serving.program("the analysis of the new database", Session::Importer.command());
        let tables: Vec<Table> = finish.json(&staging::finish_query()).await?;
        plan.check_rows(&tables)?;

        self.sql("the change of owners", Session::Staged, &plan.hand_over()).await?;
        Ok(plan.report(tables, settings, selection.left_out.clone()))
    }

    /// Restores the entries of the archive that are in this list.
    async fn run_pg_restore(&self, throwaway: &Throwaway<'_>, list: &str) -> Result<(), Error> {
        if list.is_empty() {
            return Ok(());
        }
        let store_list = self.serving.program("the storing of the contents", staging::store_list_command());
        store_list.output(list).await?;

        let (stdin, stdout) = io::pipe()?;
        let print = throwaway.program("the sending of the archive", Step::Print);
        let restore = self.serving.program("pg_restore", staging::restore_command());

        // pg_restore notices an archive that ends early, and it need not read the entries that are left out.
        let send = async {
            let _is_unread = print.run(None, Some(stdout.into())).await;
            pending().await
        };
        tokio::select! {
            restored = restore.run(Some(stdin.into()), None) => restored,
            never = send => never,
        }
    }

    async fn exchange(&self) -> Result<(), Error> {
        // Each call ends after a few seconds, or with the exchange.
        let end_sessions = async {
            while self.sql("the ending of sessions", Session::Server, staging::END_SESSIONS).await.is_ok() {}
            pending().await
        };
        tokio::select! {
            exchanged = self.sql("the exchange of the databases", Session::Server, staging::EXCHANGE) => exchanged,
            never = end_sessions => never,
        }
    }

    /// Gives the new database what a start would give it. `pg_cron` can exist only in the database of the name `app`.
    async fn prepare_database(&self) -> Result<(), Error> {
        let command = prepare_database_command();
        self.serving.program("the preparation of the database", command).run(None, None).await
    }

    async fn discard(&self, plan: &Plan) {
        let sql = plan.discard_database();
        if let Err(error) = in_time(self.sql("the removal of the new database", Session::Server, &sql)).await
        {
            tracing::warn!(volume = %self.volume.id, %error, "cannot clean up after an import; the next import will");
        }
    }

    async fn sql(&self, name: &'static str, session: Session, sql: &str) -> Result<(), Error> {
        self.serving.program(name, session.command()).output(sql).await?;
        Ok(())
    }
}

async fn in_time(step: impl Future<Output = Result<(), Error>>) -> Result<(), Error> {
    match timeout(LAST_STEP_TIMEOUT.into(), step).await {
        Ok(result) => result,
        Err(_) => Err(Error::TimedOut { what: "the database", limit: LAST_STEP_TIMEOUT }),
    }
}
