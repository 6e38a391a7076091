//! The first half of an import: the dump is loaded, unchanged, into the throw-away server, and dumped again.

use super::{client::Client, error::Error, running::Import, throwaway::Throwaway};
use crate::databases::settings::preloaded_libraries;
use holdfast_dump::{
    ClientReply, Completeness, Format, LeftOut, Message, Outline, OutlineReader, Plan, Refusal, Selection,
    Source, check_load,
    staging::{self, Session},
    throwaway::Step,
};
use std::io;
use tokio::{io::AsyncWriteExt as _, net::unix::pipe};

/// The archive that the throw-away instance holds, and what is to be done with it.
pub(super) struct Archive {
    pub(super) plan: Plan,
    /// Its entries. It also names the statements that the load has left out.
    pub(super) selection: Selection,
}

impl Import<'_> {
    pub(super) async fn load(
        &self,
        throwaway: &Throwaway<'_>,
        client: &mut Client<'_>,
    ) -> Result<Archive, Error> {
        let memory_mib = self.spec.memory.bytes() >> 20;
        let libraries = preloaded_libraries(self.database);
        let serve = Step::Serve { libraries: &libraries, memory_mib };
        let server = throwaway.program("the temporary server", serve);

        tokio::select! {
            archive = self.load_while_serving(throwaway, client) => archive,
            ended = server.run(None, None) => {
                ended?;
                Err(Error::Program("the temporary server has stopped".to_owned()))
            }
        }
    }

    /// Receives a dump, loads it into a temporary server, and archives the parts to import. The app's database keeps
    /// serving meanwhile.
    async fn load_while_serving(
        &self,
        throwaway: &Throwaway<'_>,
        client: &mut Client<'_>,
    ) -> Result<Archive, Error> {
        receive(throwaway, client).await?;

        client.show_progress("Reading the dump").await;
        unpack(throwaway).await?;
        let outline = self.read_outline(throwaway).await?;
        let ClientReply::Database(name) = client.ask(&Message::WhichDatabase(outline.choices())).await?
        else {
            return Err(Error::ClientLeft);
        };
        let source = outline.source(&name)?;

        client.show_progress("Loading it into a temporary server").await;
        let failed_statements = run_dump(throwaway, source).await?;

        // Compare the contents of the dump with the serving database to plan the import.
        let dump_query =
            throwaway.program("the inventory of the dump", Step::Query { database: source.name() });
        let inventory = dump_query.json(&source.inventory_query()).await?;
        let target_query = self.serving.program("the inventory of the database", Session::Server.command());
        let target = target_query.json(staging::TARGET_QUERY).await?;
        let plan = Plan::new(source, inventory, &target)?;

        // If the dump does not show whether it was cut short, the client must confirm that it is complete.
        if outline.completeness() == Completeness::Unknown {
            let answer = client.ask(&Message::IsComplete(plan.tables.clone())).await?;
            if answer != ClientReply::Complete {
                return Err(Error::ClientLeft);
            }
        }

        let archive = Step::Archive { database: source.name(), options: &plan.dump_options };
        let table_of_contents = throwaway.program("pg_dump", archive).output("").await?;
        let mut selection = plan.select(&String::from_utf8_lossy(&table_of_contents))?;
        selection.left_out.extend(failed_statements);
        Ok(Archive { plan, selection })
    }

    async fn read_outline(&self, throwaway: &Throwaway<'_>) -> Result<Outline, Error> {
        let mut reader = OutlineReader::new(self.database.extensions.clone());
        let print = throwaway.program("the reading of the dump", Step::Print);
        print.stream("", |chunk| Ok(reader.read(chunk)?)).await?;
        Ok(reader.finish()?)
    }
}

/// Stores what the client sends.
async fn receive(throwaway: &Throwaway<'_>, client: &mut Client<'_>) -> Result<(), Error> {
    let (stdin, writer) = io::pipe()?;
    let mut writer = pipe::Sender::from_owned_fd(writer.into())?;

    let upload = async move {
        // The error of the program says more than that of its pipe.
        let mut written = Ok(());
        while let Some(chunk) = client.next_chunk().await? {
            if written.is_ok() {
                written = writer.write_all(&chunk).await;
            }
        }
        Ok::<_, Error>(written)
    };
    let store = throwaway.program("the upload of the dump", Step::Receive);
    let (written, ()) = tokio::try_join!(upload, store.run(Some(stdin.into()), None))?;
    Ok(written?)
}

/// Turns the dump into SQL.
async fn unpack(throwaway: &Throwaway<'_>) -> Result<(), Error> {
    let mut format = read_format(throwaway).await?;
    if format == Format::Gzip {
        unpack_once(throwaway, format).await?;
        format = read_format(throwaway).await?;
    }

    match format {
        Format::Sql => Ok(()),
        Format::Gzip => Err(Refusal::UnsupportedFormat("compressed twice").into()),
        Format::Custom | Format::Tar | Format::Directory => unpack_once(throwaway, format).await,
    }
}

async fn unpack_once(throwaway: &Throwaway<'_>, format: Format) -> Result<(), Error> {
    let unpacked = throwaway.program("unpacking", Step::Unpack(format)).run(None, None).await;
    unpacked.map_err(|error| Error::Unpack(Box::new(error)))
}

async fn read_format(throwaway: &Throwaway<'_>) -> Result<Format, Error> {
    let head = throwaway.program("the reading of the dump", Step::Head).output("").await?;
    Ok(Format::of(&head)?)
}

/// Runs the SQL of the dump. Returns the failed statements that the report has to name.
async fn run_dump(throwaway: &Throwaway<'_>, source: Source<'_>) -> Result<Vec<LeftOut>, Error> {
    const PREPARATION: &str = "the preparation of the temporary server";
    throwaway.program(PREPARATION, Step::AwaitServer).output("").await?;
    let in_server = throwaway.program(PREPARATION, Step::Query { database: "template1" });
    in_server.output(&source.prepare_server()).await?;
    let in_database = throwaway.program(PREPARATION, Step::Query { database: source.name() });
    in_database.output(&source.prepare_database()).await?;

    // If psql has failed, its messages say why.
    let mut messages = Vec::new();
    let loaded = throwaway.program("psql", Step::Load).collect("", &mut messages).await;
    let left_out = check_load(source, &String::from_utf8_lossy(&messages))?;
    loaded?;
    Ok(left_out)
}
