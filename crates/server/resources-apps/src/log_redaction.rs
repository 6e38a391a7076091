//! Keeps the secrets that an app prints from readers of its logs who may not run commands in it.
//!
//! The server does this, because a log outlives its instance, and a node gets only the secrets of what runs on it. The
//! server also does the search of such a reader: a search of the agent would tell whether a guess is part of a secret.

use crate::secrets;
use aho_corasick::{AhoCorasick, MatchKind};
use bytes::Bytes;
use futures_util::{
    StreamExt as _,
    stream::{self, BoxStream},
};
use holdfast_api::{Code, LogFilter, LogLine, LogSelect, LogsAsk, Problem, log_lines};
use holdfast_domain::State;
use holdfast_server_http::{Caller, Http, Result, instance_access, refused};
use holdfast_types::{EnvId, OrgId, ValueKind, manifest::HIDDEN_VALUE, passwords::secret_texts};
use std::{
    collections::{BTreeSet, VecDeque},
    convert::Infallible,
};

/// The text of the matching lines that a search holds back until its log has ended.
const FOUND_BYTES_MAX: usize = 8 << 20;
/// The lines in one piece of an answer.
const PIECE_LINES_MAX: usize = 256;

/// How the log of one request is changed.
pub(crate) struct Redaction {
    secrets: AhoCorasick,
    search: LogFilter,
    /// The number of last matches that are sent, if the agent cannot count them.
    last_matches: Option<usize>,
    is_json: bool,
}

impl Redaction {
    /// The redaction for a reader, if the reader needs one. `request` is then changed to what the agent has to send.
    pub(crate) async fn of(
        http: &Http,
        caller: &Caller,
        org: OrgId,
        request: &mut LogsAsk,
    ) -> Result<Option<Self>> {
        let state = http.core.state();
        let Some(select) = &mut request.select else { return Ok(None) };
        if instance_access::may_read_secrets_in_logs(&state, caller, select.env) {
            return Ok(None);
        }

        let mut texts = BTreeSet::new();
        for (name, value) in values_of(http, &state, org, select.env).await? {
            texts.extend(secret_texts(&name, &value));
        }
        if texts.is_empty() {
            return Ok(None);
        }
        let secrets = AhoCorasick::builder().match_kind(MatchKind::LeftmostLongest).build(&texts);
        let secrets = secrets.map_err(|error| refused(Code::Internal, error.to_string()))?;

        let for_agent = LogSelect { lines: true, grep: LogFilter::default(), ..select.clone() };
        let LogSelect { lines: is_json, grep: search, .. } = std::mem::replace(select, for_agent);
        let counts_matches = !search.is_empty() && !request.follow;
        let last_matches =
            counts_matches.then(|| std::mem::replace(&mut request.tail_lines, u32::MAX) as usize);
        Ok(Some(Self { secrets, search, last_matches, is_json }))
    }

    /// The log that the reader gets for the one that the agent sends.
    pub(crate) fn apply(self, log: BoxStream<'static, Bytes>) -> BoxStream<'static, Bytes> {
        let last_matches = self.last_matches;
        let lines = log_lines(log.map(Ok::<_, Infallible>).boxed());
        let shown = lines.filter_map(move |Ok(line)| std::future::ready(self.shown(&line)));

        let shown = match last_matches {
            Some(count) => stream::once(last(shown.boxed(), count)).flat_map(stream::iter).boxed(),
            None => shown.boxed(),
        };
        shown.ready_chunks(PIECE_LINES_MAX).map(|lines| Bytes::from(lines.concat())).boxed()
    }

    /// A line as it is sent, unless the search leaves it out.
    fn shown(&self, line: &LogLine) -> Option<Vec<u8>> {
        let mut text = Vec::new();
        self.secrets.replace_all_with_bytes(&line.bytes(), &mut text, |_, _, text| {
            text.extend_from_slice(HIDDEN_VALUE.as_bytes());
            true
        });
        if !line.is_refusal && !self.search.matches(line.stream.mark(), &text) {
            return None;
        }

        let mut sent = if self.is_json {
            let plain = LogLine::of(line.at, line.stream, &text, !line.partial);
            serde_json::to_vec(&LogLine { text: plain.text, bytes: plain.bytes, ..line.clone() }).ok()?
        } else {
            [line.stream.mark().as_bytes(), &text].concat()
        };
        if self.is_json || !line.partial {
            sent.push(b'\n');
        }
        Some(sent)
    }
}

/// The last `count` lines of a log, within [`FOUND_BYTES_MAX`].
async fn last(mut lines: BoxStream<'static, Vec<u8>>, count: usize) -> VecDeque<Vec<u8>> {
    let mut kept = VecDeque::new();
    let mut bytes = 0;
    while let Some(line) = lines.next().await {
        bytes += line.len();
        kept.push_back(line);
        while kept.len() > count || bytes > FOUND_BYTES_MAX {
            bytes -= kept.pop_front().map_or(0, |oldest| oldest.len());
        }
    }
    kept
}

/// The names and values of all that instances of an environment have got in private, also in earlier releases.
async fn values_of(http: &Http, state: &State, org: OrgId, env: EnvId) -> Result<Vec<(String, String)>> {
    let mut values = secrets::stored_values(http, state, org, env).await?;

    let mut namespaces = BTreeSet::new();
    for release in state.envs[&env].releases.iter().filter_map(|id| state.releases.get(id)) {
        let hidden = release.manifest.workloads().flat_map(|(_, workload)| workload.hidden_texts());
        values.extend(hidden.map(|(name, text)| (name.to_owned(), text.to_owned())));
        namespaces.extend(&release.manifest.config.namespaces);
    }

    let mut entries = Vec::new();
    for (id, _) in namespaces.into_iter().filter_map(|path| state.config.at(org, path)) {
        state.config.effective_after(id, "", None, |key, namespace, entry| {
            entries.extend(
                entry.value().filter(|it| it.kind == ValueKind::Secret).map(|it| (key, namespace, it)),
            );
            true
        });
    }
    for (key, namespace, value) in entries {
        let text = http.core.decrypt_value(org, namespace, key, value).await.map_err(Problem::from)?;
        values.push((key.to_string(), text));
    }
    Ok(values)
}
