//! Files go into and out of a volume through the server.

use crate::volumes::volume_cluster::{VolumeCluster, assert_contains, assert_refused};
use holdfast_testkit::{Database, Outcome};
use std::{
    fs,
    io::Write,
    os::unix::fs::{MetadataExt, symlink},
    process::{Child, Command, Stdio},
};

const APP: &str = Database::Sqlite.name();

fn scale(cluster: &VolumeCluster, replicas: &str) -> Outcome {
    cluster.run(&["scale", &format!("db={replicas}"), "--app", APP, "--no-wait"]).map(drop)
}

/// Starts `volumes` with pipes for its input and output.
fn begin(cluster: &VolumeCluster, arguments: &[&str]) -> Child {
    let mut command = cluster.hosts.program(0, env!("CARGO_BIN_EXE_holdfast"));
    command.arg("volumes").args(arguments).args(["--app", APP]);
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().expect("it starts")
}

/// Runs `tar` in the test's directory, and returns its output.
fn tar(cluster: &VolumeCluster, arguments: &[&str]) -> Vec<u8> {
    let output = Command::new("tar").args(arguments).current_dir(cluster.hosts.dir()).output().expect("tar");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    output.stdout
}

#[test]
fn copy_out_allows_writer_and_copy_in_requires_none() -> Outcome {
    let cluster = VolumeCluster::new(1)?;
    let numbers = cluster.deploy(Database::Sqlite)?;
    let dir = cluster.hosts.dir();
    let noise: Vec<u8> = (0..5_000_000_u32).map(|index| (index % 251) as u8).collect();
    fs::create_dir_all(dir.join("in/deep")).expect("a directory");
    fs::write(dir.join("in/deep/noise"), &noise).expect("a file");
    symlink("/etc", dir.join("in/door")).expect("a link");

    cluster.volumes(APP, &["copy-out", "data", "live"])?.executed()?;
    let mut files = fs::read_dir(dir.join("live")).expect("a copy").flatten();
    assert!(files.any(|file| fs::read(file.path()).is_ok_and(|bytes| bytes.starts_with(b"SQLite format 3"))));
    assert_refused(&cluster.volumes(APP, &["copy-in", "in", "data:files"])?, &["holdfast stop"]);
    assert_refused(&cluster.volumes(APP, &["copy-out", "data:none", "out"])?, &["none: No such file"]);

    scale(&cluster, "0")?;
    let copy_in = || cluster.volumes(APP, &["copy-in", "in", "data:files"]).ok()?.executed().ok();
    cluster.hosts.wait("the volume to be free for a copy", copy_in)?;
    cluster.volumes(APP, &["copy-out", "data:/files", "out"])?.executed()?;
    assert!(fs::read(dir.join("out/deep/noise")).expect("the file") == noise);
    assert!(fs::symlink_metadata(dir.join("out/door")).expect("the link").is_symlink());
    for arguments in
        [["copy-out", "data:files/door/hostname", "out"], ["copy-in", "in", "data:files/door/new"]]
    {
        assert_refused(&cluster.volumes(APP, &arguments)?, &["links are not followed"]);
    }

    earlier_file_comes_out(&cluster)?;
    archives_pass_whole_or_fail(&cluster)?;
    no_instance_starts_during_a_copy(&cluster)?;
    numbers.wait_written(3)?;
    numbers.check()?;
    assert_contains(&cluster.run(&["audit", "--json"])?, &["copy-in?path=files", "copy-out?path=%2Ffiles"]);
    Ok(())
}

fn earlier_file_comes_out(cluster: &VolumeCluster) -> Outcome {
    let dir = cluster.hosts.dir();
    let write = |text: &str| {
        fs::write(dir.join("note"), text).expect("a file");
        cluster.volumes(APP, &["copy-in", "note", "data"])?.executed().map(drop)
    };
    write("--snapshot")?;
    let snapshot = cluster.snapshot(APP)?["number"].to_string();
    write("--backup")?;
    cluster.backup(APP)?;
    write("now")?;
    for (flag, value) in [("--snapshot", snapshot.as_str()), ("--backup", "latest")] {
        cluster.volumes(APP, &["copy-out", "data:note", "earlier", flag, value])?.executed()?;
        assert_eq!(fs::read_to_string(dir.join("earlier/note")).expect("the file"), flag);
        assert_refused(
            &cluster.volumes(APP, &["copy-out", "data", "none", flag, "9999999"])?,
            &["does not exist"],
        );
    }
    Ok(())
}

fn archives_pass_whole_or_fail(cluster: &VolumeCluster) -> Outcome {
    let archive = tar(cluster, &["--create", "--owner=:1234", "--directory=in", "deep"]);
    for (length, is_whole) in [(1024, false), (archive.len(), true)] {
        let mut copy = begin(cluster, &["copy-in", "-", "data:piped", "--keep-owners"]);
        copy.stdin.take().expect("a pipe").write_all(&archive[..length]).expect("it reads");
        let output = copy.wait_with_output().expect("it ends");
        let stderr = String::from_utf8_lossy(&output.stderr);
        assert_eq!(
            (output.status.success(), stderr.contains("unexpected end of archive")),
            (is_whole, !is_whole),
            "{stderr}"
        );
    }
    let output =
        begin(cluster, &["copy-out", "data:piped/deep/noise", "-"]).wait_with_output().expect("it ends");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let dir = cluster.hosts.dir();
    fs::write(dir.join("out.tar"), output.stdout).expect("a file");
    tar(cluster, &["--extract", "--numeric-owner", "--file=out.tar"]);
    assert_eq!(fs::metadata(dir.join("noise")).expect("the file").uid(), 1234);
    assert!(fs::read(dir.join("noise")).ok() == fs::read(dir.join("in/deep/noise")).ok());
    Ok(())
}

fn no_instance_starts_during_a_copy(cluster: &VolumeCluster) -> Outcome {
    // Larger than all buffers on the way, so the agent is copying once the write returns. Zeros take no space
    // in the volume.
    fs::File::create(cluster.hosts.dir().join("zeros"))
        .and_then(|file| file.set_len(96 << 20))
        .expect("a file");
    let archive = tar(cluster, &["--create", "zeros"]);
    let mut copy = begin(cluster, &["copy-in", "-", "data"]);
    copy.stdin.as_mut().expect("a pipe").write_all(&archive[..90 << 20]).expect("it reads");
    let waits =
        || cluster.hosts.instances(APP).ok()?.into_iter().find(|row| row["reason"] == "volume_in_use");
    let waited =
        scale(cluster, "1").and_then(|()| cluster.hosts.wait("the instance to wait for the volume", waits));
    let running = cluster.running(APP);

    // A killed client releases the volume, and leaves no partial file.
    copy.kill().expect("it runs");
    copy.wait().expect("it ends");
    waited?;
    assert!(running.is_empty());
    cluster.hosts.wait("the instance to start", || cluster.running(APP).pop())?;
    let copied = || cluster.volumes(APP, &["copy-out", "data", "last"]).ok()?.executed().ok();
    cluster.hosts.wait("a copy", copied)?;
    let last = cluster.hosts.dir().join("last");
    assert!(last.join("piped").exists() && !last.join("zeros").exists());
    Ok(())
}
