//! Dockerfiles that are written for Docker, and their secrets, in the builder of the cluster.

use super::{MANIFEST, remote_builds::Project};
use crate::support::CliExt as _;

/// Each step prints a line that its own text does not have.
const STEPS: &str = r#"--mount=target=/context echo page $(cat /context/www/page)
COPY --chmod=+x start /
USER 5
RUN --mount=type=secret,id=key,env=KEY --mount=type=tmpfs,target=/t,size=1m /start $KEY
RUN --mount=type=secret,id=key,env=KEY ["/start", "in a list"]
RUN --mount=type=secret,id=key,env=KEY --network=none <<END
echo heredoc ${#KEY}
END
RUN --mount=type=cache,target=/c,sharing=private --mount=type=secret,id=key,env=KEY <<END
#!/bin/sh -e
echo script ${#KEY} $-
END"#;

#[test]
fn dockerfile_for_docker_is_rewritten_or_refused_before_the_build() {
    let project = Project::new(&[]);
    project.write("start", "#!/bin/sh\necho started ${#KEY} with $#\n");
    let missing = ["Dockerfile:8: the step mounts the secret key", "secrets.key.env = \"KEY\""];
    project.apply(STEPS, "--plan").fails(1, &missing);

    project.write("holdfast.toml", &format!("{MANIFEST}image.build.secrets.key.env = 'KEY'"));
    project.platform.run_with_input(&["secrets", "set", "--app", "shop", "--from", "-"], "KEY=swordfish\n");
    let lines = ["page one", "started 9 with 1", "heredoc 9", "script 9 e", "has --network=none, but"];
    project.apply(STEPS, "--plan").success().stderr_has(&lines);

    project.write("www/tls.key", "private");
    let excluded = "true\nCOPY --exclude=*.key www /copy\nRUN echo copied /copy/*.key /copy/p*";
    project.apply(excluded, "--plan").success().stderr_has(&["copied /copy/*.key /copy/page"]);

    let refused = project.apply("true\nCOPY --chmod=+x www /", "--plan");
    let refused =
        refused.fails(1, &["Dockerfile:6: Buildah 1.43 does not support --chmod=+x", "--chmod=755"]);
    assert!(!refused.stderr.contains("STEP"), "{refused:#?}");
}

#[test]
fn step_runs_again_when_the_files_that_it_mounts_have_changed() {
    const DOCKERFILE: &str = r#"FROM scratch AS pages
COPY www /www
FROM scratch
COPY busybox /bin/sh
RUN --mount=type=bind,from=pages,target=/stage cat /stage/www/page >/seen
RUN --mount=source=start,target=/start cat /start >>/seen
ARG ROUND
RUN echo round $ROUND has $(cat /seen)
"#;
    let project = Project::new(&[]);

    // The third round reverts the stage, and the fourth changes only the file of the context.
    for (round, [page, start]) in [["a", "x"], ["b", "x"], ["a", "x"], ["a", "y"]].into_iter().enumerate() {
        project.write("www/page", page);
        project.write("start", start);
        project.write("holdfast.toml", &format!("{MANIFEST}image.build.args.ROUND = '{round}'"));
        let expected = format!("round {round} has {page}{start}");
        project.apply_dockerfile(DOCKERFILE, "--plan").success().stderr_has(&[&expected]);
    }
}
