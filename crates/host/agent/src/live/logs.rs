//! The output of real instances with the real monitor.

use super::*;
use holdfast_agent_logs::{INSTANCE_LOG_RETAINED_BYTES, LOG_ROTATE_BYTES};
use holdfast_api::{LogContent, LogSelect};

impl Host {
    /// The agent's response to a request for all stored output of an instance.
    async fn log(&self, request_id: u64, instance: InstanceId, select: Option<LogSelect>) -> String {
        let request = LogsAsk { ask: request_id, instance, tail_lines: u32::MAX, follow: false, select };
        self.control.log_requests.send_replace(Some(request));
        wait_until("the response has ended", || self.control.answered.lock().contains(&request_id)).await;
        self.response(request_id)
    }

    fn response(&self, request_id: u64) -> String {
        let answers = self.control.answers.lock();
        String::from_utf8_lossy(answers.get(&request_id).map_or(&[], Vec::as_slice)).into_owned()
    }
}

#[tokio::test]
async fn logs_are_followed_and_outlive_runs_and_instances() {
    let text = "seq 1 3; id nobody-of-this-name; while ! [ -e /more ]; do sleep 0.05; done; seq 6 8; exit 3";
    let mut host = Host::new();
    let app = script(text);
    let id = app.id;
    host.start_instances(&[&app]).await;
    host.wait_output(id, "F 3\n").await;
    host.wait_output(id, "stderr F id: ").await;
    let request = LogsAsk { ask: 1, instance: id, tail_lines: 4, follow: true, select: None };
    host.control.log_requests.send_replace(Some(request));
    wait_until("the tail came", || host.response(1).lines().count() == 4).await;
    std::fs::write(format!("/proc/{}/root/more", host.pid(id)), "").expect("a mark inside");
    wait_until("new lines are followed", || host.response(1).contains("\n6\n7\n8\n")).await;
    host.control.wait_crashed(id).await;
    let select = LogSelect { previous: true, ..LogSelect::of(app.spec.env_id) };
    let previous = host.log(2, id, Some(select.clone())).await;
    assert!(
        previous.contains("1\n2\n3\n") && previous.contains("id: ") && previous.ends_with("\n6\n7\n8\n"),
        "{previous}"
    );
    host.control.declare(&[&app.stopped()]);
    host.control.wait_collected(id).await;
    let kept = host.log(3, id, Some(select.clone())).await;
    assert!(kept.starts_with(&previous), "{kept}");
    let all = host.log(5, id, Some(LogSelect { content: LogContent::All, ..select.clone() })).await;
    assert!(all.starts_with("[holdfast] starting"), "{all}");
    assert!(all.contains("\n8\n[holdfast] exited (exit status 3"), "{all}");
    let list = host.log(4, id, Some(LogSelect { list: true, ..select })).await;
    assert!(list.contains(&id.to_string()) && list.contains("\"running\":false"), "{list}");
}

/// `conmon` 2.1.6 closes the previous file when it starts a new one.
#[tokio::test]
async fn latest_output_of_fast_writer_is_always_readable() {
    let mut host = Host::new();
    let app = script("cat /big; exec sleep 1000");
    let lines = 60_000;
    let length = 1000;
    let text: String = (0..lines).map(|line| format!("{line:0width$}\n", width = length - 1)).collect();
    std::fs::write(host.dir.path().join("image/big"), text).expect("written");
    host.start_instances(&[&app]).await;
    let mut reads = 0;
    loop {
        reads += 1;
        let log = host.log(reads, app.id, None).await;
        // A line may still be in transit.
        let whole = &log[..log.rfind('\n').map_or(0, |end| end + 1)];
        let numbers: Vec<usize> = whole.lines().map(|line| line.parse().expect("a number")).collect();
        let (Some(first), Some(last)) = (numbers.first(), numbers.last()) else { continue };
        assert_eq!(numbers.len(), last - first + 1, "lines are missing between {first} and {last}");
        assert!(
            *first == 0 || log.len() as u64 >= INSTANCE_LOG_RETAINED_BYTES.bytes(),
            "only {} bytes are left before line {last}",
            log.len()
        );
        if *last == lines - 1 {
            break;
        }
    }
    // The stored logs are limited in size, and full files are compressed.
    let logs = &host.paths().instance(app.id).logs;
    let size = || -> u64 {
        let files = std::fs::read_dir(logs).expect("a directory").flatten();
        files.filter_map(|file| Some(file.metadata().ok()?.len())).sum()
    };
    wait_until("old files are removed", || size() <= 2 * LOG_ROTATE_BYTES.bytes()).await;
}
