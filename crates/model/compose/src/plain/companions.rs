//! What the processes of an app need because of their commands or their database, whichever file has declared them.

use super::app::{App, Basis, Engine, Part, Value, Variable};
use crate::Translator;
use holdfast_dockerfile::resolve;

/// A worker that takes its jobs from Redis, and looks for it on `localhost` unless a variable says otherwise.
struct QueueWorker {
    /// A text in its command.
    command: &'static str,
    /// The variables that the worker reads besides [`REDIS_URL`].
    variables: &'static [&'static str],
}

const REDIS_URL: &str = "REDIS_URL";
const QUEUE_WORKERS: &[QueueWorker] = &[
    QueueWorker { command: "rq worker", variables: &["RQ_REDIS_URL"] },
    QueueWorker { command: "rqworker", variables: &[] },
    QueueWorker { command: "sidekiq", variables: &[] },
    QueueWorker { command: "resque", variables: &[] },
];

/// Adds the Redis server that the worker of a queue needs.
pub(super) fn add_queues(app: &mut App) {
    for index in 0..app.builds.len() {
        add_queue(app, index);
    }
}

fn add_queue(app: &mut App, build: usize) {
    let users = app.workloads.iter().filter(|workload| app.build_index_of(workload) == Some(build));
    let commands: Vec<_> = users.filter_map(|workload| workload.command.clone()).collect();
    for command in commands {
        let Some(worker) = QUEUE_WORKERS.iter().find(|worker| command.script.contains(worker.command)) else {
            continue;
        };

        let value = match app.value_for(build, REDIS_URL) {
            Some(value) => value.clone(),
            // The app reaches a declared server through a variable of another name.
            None if app.servers.iter().any(|server| !server.is_postgres()) => continue,
            None => {
                let engine = Engine::Redis { eviction_policy: None };
                Value::Server {
                    name: app.add_server("redis", engine, Basis::Inferred, &command.at),
                    part: Part::Url,
                }
            }
        };
        for name in [REDIS_URL].iter().chain(worker.variables) {
            app.add_default(build, &Variable::new(name, value.clone(), &command.at));
        }
    }
}

/// Lets Go's `lib/pq` connect to the app's own database. That driver demands TLS unless a variable says otherwise.
pub(super) fn allow_plain_connections(translator: &mut Translator<'_>, app: &mut App) {
    if app.first_database().is_none() {
        return;
    }
    for index in 0..app.builds.len() {
        let at = app.builds[index].at.clone();
        let module = translator.optional_text(&resolve(&app.builds[index].context, "go.mod"));
        if module.contains("github.com/lib/pq ") {
            app.add_default(index, &Variable::new("PGSSLMODE", Value::Expression("disable".to_owned()), &at));
        }
    }
}
