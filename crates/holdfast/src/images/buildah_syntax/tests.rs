use super::*;
use std::{fs, os::unix::fs::PermissionsExt as _};

/// Adapts a stage with these steps, in a context with the files `start` and `private`.
fn adapt_steps(steps: &str) -> Adapted {
    let context = tempfile::tempdir().expect("a folder");
    for (name, mode) in [("start", 0o644), ("private", 0o600)] {
        let path = context.path().join(name);
        fs::write(&path, "").expect("written");
        fs::set_permissions(path, fs::Permissions::from_mode(mode)).expect("set");
    }
    adapt(&format!("FROM scratch\n{steps}\n"), &Build::default(), context.path(), Isolation::Chroot)
}

fn refusals(steps: &str, version: Version) -> Vec<String> {
    let mut unsupported = adapt_steps(steps).unsupported;
    unsupported.retain(|feature| feature.stops(version));
    unsupported.iter().map(|feature| feature.text("Dockerfile", version)).collect()
}

#[test]
fn dockerfile_that_buildah_builds_stays_as_it_is() {
    let steps = "# a comment\r\nrun --mount=type=cache,target=/c,ro \\\r\n  --mount=type=secret,id=a  echo ${A-b}\n\
                 COPY --chmod=755 --link start /\nENV A='${B-c}' D=\\${E-f} G=${H:-i}\nRUN <<END\ntrue\nEND";
    assert_eq!(adapt_steps(steps).dockerfile, format!("FROM scratch\n{steps}\n"));
    assert_eq!(refusals(steps, Version::OF_CLUSTER), [""; 0]);
}

#[test]
fn equivalents_are_written() {
    for (written, expected) in [
        ("COPY --chmod=+x start /", "COPY --chmod=0755 start /"),
        ("COPY --chmod=u+x,go-r start private /", "COPY --chmod=0700 start private /"),
        ("COPY --from=a --chmod=u=rwx,go=rx /b /", "COPY --from=a --chmod=0755 /b /"),
        ("RUN --mount=target=. \\\n  make  all", "RUN --mount=target=.,type=bind make  all"),
        (
            "RUN --mount=type=cache,dst=/c,sharing=private,ro=true a",
            "RUN --mount=type=cache,dst=/c,sharing=locked,ro a",
        ),
        ("RUN --mount=type=bind,dst=/c,readonly=false a", "RUN --mount=type=bind,dst=/c,rw a"),
        ("RUN --mount=type=tmpfs,size=1m,dst=/t a", "RUN --mount=type=tmpfs,dst=/t,tmpfs-size=1m a"),
        ("RUN --mount=type=secret,dst=/a/key a", "RUN --mount=type=secret,dst=/a/key,id=key a"),
        ("RUN --security=sandbox --network=none a", "RUN a"),
        (
            "COPY --exclude=*.key ./a/ b /c/",
            "COPY --exclude=a/*.key --exclude=b/*.key --exclude=*.key ./a/ b /c/",
        ),
        ("COPY --from=s --exclude=!x /a /", "COPY --from=s --exclude=!a/x --exclude=!x /a /"),
        ("COPY --exclude=x --exclude=**/y . /", "COPY --exclude=x --exclude=**/y . /"),
        (
            "FROM a AS Base\nFROM base\nCOPY --from=BASE / /",
            "FROM a AS Base\nFROM Base\nCOPY --from=Base / /",
        ),
        (
            "RUN <<-END\n\t#!/usr/bin/env -S python3 -u\n\tprint(1)\nEND",
            "RUN --mount=type=tmpfs,target=/run/heredoc cat >/run/heredoc/script <<-'END' && \
             '/usr/bin/env' '-S python3 -u' /run/heredoc/script\n\t#!/usr/bin/env -S python3 -u\n\tprint(1)\nEND",
        ),
    ] {
        assert_eq!(adapt_steps(written).dockerfile, format!("FROM scratch\n{expected}\n"));
        assert_eq!(refusals(written, Version::OF_CLUSTER), [""; 0]);
    }
}

#[test]
fn secret_reaches_its_variable_unchanged() {
    let dir = tempfile::tempdir().expect("a folder");
    let path = dir.path().join("key");
    let value = " $a 'b' \"c\"\n\n";
    fs::write(&path, value).expect("written");

    let steps = format!("RUN --mount=type=secret,id=key,env=KEY,dst={} printf %s \"$KEY\"", path.display());
    let step = holdfast_compose::read_dockerfile(&adapt_steps(&steps).dockerfile).remove(1);
    assert_eq!(step.flags, [format!("--mount=type=secret,id=key,dst={}", path.display())]);
    let output =
        std::process::Command::new("sh").args(["-c", &step.argument_text]).output().expect("a shell");
    assert_eq!(String::from_utf8_lossy(&output.stdout), value);
}

#[test]
fn refusal_names_the_line_and_a_replacement() {
    assert_eq!(
        refusals("RUN <<END\na\nEND\nENV A=\"${B-c}\"", Version::OF_CLUSTER),
        [
            "Dockerfile:5: Buildah 1.43 does not support ${B-…}; write ${B:-…}, which takes an empty value as not set"
        ]
    );
    for step in [
        "COPY --chmod=+x start private /",
        "COPY --chmod=+x . /",
        "COPY --exclude=x a* /",
        "COPY --exclude=x a a/b /",
        "COPY --exclude=test* tests /",
        "COPY --chmod=+x ../../../../bin/sh /",
        "COPY --from=a --chmod=+x start /",
        "RUN --security=insecure a",
        "ADD --keep-git-dir=true https://example.com/a.git /a",
        "ADD git@example.com:a/b.git /a",
    ] {
        assert_eq!(refusals(step, Version::OF_CLUSTER).len(), 1, "{step}");
    }
}

#[test]
fn only_older_versions_refuse_newer_features() {
    let debian_12 = Version::find("buildah version 1.28.2 (image-spec 1.1.0-rc2)").expect("a version");
    for step in ["COPY --link start /", "COPY --parents start /", "COPY <<END /a\na\nEND"] {
        assert_eq!(refusals(step, debian_12).len(), 1, "{step}");
        assert_eq!(refusals(step, Version::OF_CLUSTER), [""; 0]);
    }
}

#[test]
fn stage_that_is_not_built_is_not_refused() {
    assert_eq!(refusals("RUN --security=insecure a\nFROM scratch", Version::OF_CLUSTER), [""; 0]);
}

#[test]
fn image_keeps_its_name_if_its_stage_has_the_same_one() {
    let steps = "FROM node AS Node\nFROM node";
    assert_eq!(adapt_steps(steps).dockerfile, "FROM scratch\nFROM node AS Node\nFROM Node\n");
}
