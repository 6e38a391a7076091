//! A snapshot of what the command line prints for each outcome of a request. Other tests assert exit codes and fields.

use super::*;

const GOLDEN: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/cli_outcomes/wording.txt");

/// Whether a closed connection ends with a FIN or a reset depends on timing, and the words for it are not ours.
fn without_network_error(line: &str) -> &str {
    const LOST: &str = "before the response was complete";
    line.find(LOST).map_or(line, |start| &line[..start + LOST.len()])
}

/// Runs a command, and returns it with its output and exit code.
fn transcript(situation: &str, url: &str, line: &str) -> String {
    let output = holdfast(url, &line.split(' ').collect::<Vec<_>>());
    let stderr: Vec<String> =
        output.stderr.lines().map(|line| format!("stderr: {}\n", without_network_error(line))).collect();
    let text = format!(
        "# {situation}\n$ holdfast {line}\n{}{}exit {}\n",
        stderr.concat(),
        output.stdout,
        output.code
    );
    text.replace(url.trim_start_matches("http://"), "SERVER").replace(ID, "REQUEST")
}

#[test]
fn wording_of_request_outcomes() {
    let scale = format!("scale web=3 --no-wait --request-id {ID}");
    let show = format!("requests show {ID}");
    let void = format!("requests void {ID}");
    let cases = [
        ("executed", FakeServer::always(receipt()), scale.as_str()),
        ("refused", FakeServer::start(|_| refusal(409, "conflict")), &scale),
        ("response lost, executed", losing_responses(executed()), &scale),
        ("response lost, refused", losing_responses(refused("route_taken", "the name is gone")), &scale),
        ("response lost, voided", losing_responses(voided(9)), &scale),
        ("response lost, expired", losing_responses(state("expired", "unknown")), &scale),
        ("lookup of a request that was not seen", FakeServer::always(not_seen()), &show),
        ("voiding", FakeServer::always(voided(50)), &void),
        ("flag without effect", FakeServer::cutting(), "nodes activate one --app shop"),
        ("confirmation without a terminal", deploying("succeeded"), "rollback"),
    ];
    let mut transcripts: Vec<String> =
        cases.iter().map(|(situation, server, line)| transcript(situation, &server.url, line)).collect();
    let [closed] = free_addresses();
    transcripts.push(transcript("no server", &format!("http://{closed}"), &scale));

    holdfast_golden::assert_file(GOLDEN, &transcripts.join("\n"));
}
