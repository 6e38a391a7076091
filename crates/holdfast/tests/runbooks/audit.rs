//! The runbook for missing audit files: `logrotate` moves them, while the server runs and while it is down.

use crate::runbooks::{At, page::Page, send_denied};
use crate::support::{CliExt, eventually, run, wait_until};
use holdfast_testkit::cluster::Cluster;
use std::{
    fs,
    os::unix::fs::PermissionsExt,
    path::{Path, PathBuf},
    process::Command,
};

#[test]
fn fm_m2_rotated_audit_log_is_rewritten_or_gap_reported() {
    let mut cluster = Cluster::machines(1);
    cluster.bootstrap(&[]);
    let mut page = Page::read("audit-lines-missing");
    let data = cluster.data(0).to_owned();
    let rotation = Rotation { dir: cluster.dir().to_owned(), file: data.join("audit/journal") };
    send_denied(&cluster, 2);

    // While the server runs, it reports the rotation and loses nothing.
    rotation.run("compress");
    wait_until("a line about the file", || {
        let lost = cluster.cli(0, &["audit", "--type", "lost"]).stdout;
        lost.contains("was moved, deleted or truncated")
    });
    send_denied(&cluster, 2);
    rotation.run("copytruncate");
    send_denied(&cluster, 2);
    let output = page.output("look", &At(&cluster, 0), &[]);
    assert!(output.contains("none is missing") && output.contains("intact"), "{output}");
    eventually("both to be counted", || {
        let metrics =
            run(cluster.program(0, "curl").args(["--silent", "http://127.0.0.1:7070/metrics"])).stdout;
        let taken = metrics.lines().find(|line| line.starts_with("holdfast_audit_files_taken_total{"))?;
        taken.ends_with(" 2").then_some(())
    });
    assert!(cluster.log(0).contains("the file audit/journal was moved"), "the server logs the rotation");

    // The server is down during the rotation.
    cluster.kill(0);
    rotation.run("compress");
    cluster.start(0);
    send_denied(&cluster, 1);
    let output = page.output("missing", &At(&cluster, 0), &[]);
    let name = output.split("audit/").find(|rest| rest.starts_with("journal.0")).expect("a file name");
    let name = name.split(|letter: char| letter != '.' && !letter.is_ascii_alphanumeric()).next();
    let data = data.display().to_string();
    let aside = cluster.dir().join("aside").display().to_string();
    let words = [("DATA", &*data), ("NAME", name.expect("a name")), ("ASIDE", &*aside)];
    cluster.cli(0, &["doctor"]).stdout_has(&["lines of the audit journal are missing"]);
    let back = page.output("back", &At(&cluster, 0), &words);
    assert!(back.contains("intact"), "{back}");

    // Without a copy: what is left is moved away.
    fs::remove_file(Path::new(&data).join("audit").join(words[1].1)).expect("removed");
    page.run("missing", &At(&cluster, 0), &words);
    eventually("the segment behind the gap to be sealed", || {
        let mut names = fs::read_dir(Path::new(&data).join("audit")).ok()?.flatten();
        names.find(|name| name.file_name().to_string_lossy().split('.').count() == 4).map(drop)
    });
    page.run("without", &At(&cluster, 0), &words);
    let over = page.output("over", &At(&cluster, 0), &words);
    assert!(over.contains("intact"), "{over}");
}

/// A typical `logrotate` configuration.
struct Rotation {
    dir: PathBuf,
    file: PathBuf,
}

impl Rotation {
    fn run(&self, how: &str) {
        let settings = self.dir.join("rotation");
        let state = self.dir.join("rotated");
        let text = format!(
            "\"{}\" {{\n  rotate 7\n  size 1\n  missingok\n  compress\n  {how}\n}}\n",
            self.file.display()
        );
        fs::write(&settings, text).expect("written");
        // logrotate ignores a configuration file that others can write.
        fs::set_permissions(&settings, fs::Permissions::from_mode(0o644)).expect("set");
        run(Command::new("logrotate").arg("--force").arg("--state").arg(&state).arg(&settings)).success();
    }
}
