//! `image.build` and `local:` with a real builder, and what each kind of bad input leaves.

use crate::support::{CliExt as _, PROGRAM, Tmpfs, new_platform, run, temp_dir, wait_until};
use holdfast_api::Code;
use holdfast_golden::assert_wording;
use holdfast_testkit::{Builder, Cli, Platform, Role, Target, get_blocking};
use std::{fs, path::PathBuf, time::Duration};

const DOCKERFILE: &str = r#"FROM scratch AS web
COPY busybox /bin/
SHELL ["/bin/busybox", "sh", "-c"]
ARG GREETING
RUN --mount=type=secret,id=key ["/bin/busybox", "sh", "-c", "echo $GREETING $(busybox wc -c </run/secrets/key) >/built"]
HEALTHCHECK CMD busybox test -e /page
CMD ["/bin/busybox", "httpd", "-f", "-p", "8080", "-h", "/"]
COPY page /
FROM web AS unused
RUN ["/bin/busybox", "false"]
"#;

struct Project {
    platform: Platform,
    builder: Builder,
    dir: PathBuf,
}

impl Project {
    fn write(&self, name: &str, text: &str) {
        fs::write(self.dir.join(name), text).expect("written");
    }

    fn declare(&self, image: &str) {
        let route = format!("{{ listen = {}, process = 'web', port = 8080 }}", self.platform.tcp_port());
        let rest = "processes.web = { memory = '32Mi', stop_grace = '100ms' }\ndeploy.stable = '100ms'";
        self.write("holdfast.toml", &format!("app = 'shop'\n{image}\nroutes = [{route}]\n{rest}"));
    }

    fn run(&self, program: &str, arguments: &[&str], variables: &[(&str, &str)]) -> Cli {
        let mut command = self.platform.program(program);
        command
            .current_dir(&self.dir)
            .envs(self.builder.env())
            .env("XDG_CACHE_HOME", self.dir.join("../cache"));
        // A proxy changes the hint of a failed build.
        for name in ["HTTP_PROXY", "HTTPS_PROXY", "FTP_PROXY", "ALL_PROXY", "NO_PROXY"] {
            command.env_remove(name).env_remove(name.to_ascii_lowercase());
        }
        run(command.env("KEY", "12345").envs(variables.iter().copied()).args(arguments))
    }

    fn apply(&self, variables: &[(&str, &str)]) -> Cli {
        self.run(PROGRAM, &["apply", "--yes", "--allow", "KEY", "--allow", "local:other"], variables)
    }

    fn get(&self, path: &str) -> String {
        let answer = get_blocking(&Target::plain(self.platform.tcp_port()), path, Duration::from_secs(10));
        String::from_utf8(answer.expect("an answer").body).expect("text")
    }

    fn stored(&self) -> usize {
        fs::read_dir(self.platform.data(Role::Server).join("registry/main/shop")).expect("images").count()
    }

    /// None of it changes what is stored or what serves.
    fn refuses_bad_input(&self, build: &str) {
        let stored = self.stored();
        self.run(PROGRAM, &["apply", "--yes"], &[]).fails(5, &["--allow KEY"]);
        let refused = self.apply(&[("PATH", "/nowhere")]).fails(1, &["apt install buildah"]);
        assert_wording!("no builder", refused.error());
        self.declare(&build.replace("'web'", "'unused'"));
        assert_wording!("failed build", self.apply(&[]).fails(1, &["buildah build"]).hint());
        self.declare("image.build = { context = '..', dockerfile = 'shop/Dockerfile' }");
        self.apply(&[]).exits(5).has_code(Code::ConfirmationRequired);
        self.declare(&build.replace("'KEY'", "'HOLDFAST_TOKEN'"));
        assert_wording!("token as a build secret", self.apply(&[]).exits(1).error());
        self.declare("image = 'local:other'");
        assert_wording!("missing local image", self.apply(&[]).exits(4).error());

        self.write("Other", "FROM scratch\nCOPY large /");
        run(self
            .platform
            .program("sh")
            .current_dir(&self.dir)
            .args(["-c", "head -c 9M /dev/urandom >large"]))
        .success();
        self.run("buildah", &["build", "--platform=linux/s390x", "-t", "other", "-f", "Other", "."], &[])
            .success();
        self.apply(&[]).fails(5, &["linux/s390x"]).has_code(Code::ImageInvalid);
        self.run("buildah", &["build", "-t", "other", "-f", "Other", "."], &[]).success();
        self.apply(&[]).exits(6).has_code(Code::StorageFull);

        // The name of this machine's image reaches the Dockerfile only through a variable of the process.
        self.write("Based", "ARG PUBLIC_BASE\nFROM $PUBLIC_BASE");
        let process = "processes.web.env.PUBLIC_BASE = 'localhost/other'";
        self.write("holdfast.toml", &format!("app = 'shop'\nimage.build.dockerfile = 'Based'\n{process}"));
        self.run(PROGRAM, &["apply", "--yes"], &[]).fails(5, &["--allow local:localhost/other"]);

        assert!(self.stored() <= stored + 1, "at most its configuration, which is whole");
    }
}

#[test]
fn build_sends_only_new_layers_and_bad_input_changes_nothing() {
    let dir = temp_dir();
    let mut platform = new_platform(dir.path());
    let _small_disk = Tmpfs::mount(platform.data(Role::Server).join("registry"), 12);
    platform.start().expect("it starts");
    let builder = Builder::new(dir.path()).expect("a builder");
    let project = Project { platform, builder, dir: dir.path().join("shop") };
    fs::create_dir(&project.dir).expect("created");
    fs::copy("/bin/busybox", project.dir.join("busybox")).expect("the package busybox-static");
    project.write("Dockerfile", DOCKERFILE);
    project.write("page", "one");
    let build = "image.build = { target = 'web', args.GREETING = 'hello', secrets.key.env = 'KEY' }";
    project.declare(build);

    project.apply(&[]).success().stderr_has(&["MB were new", "busybox test -e /page"]);
    assert_eq!([project.get("/page"), project.get("/built")], ["one", "hello 5\n"]);
    project.apply(&[]).success().stdout_has(&["no changes"]);
    let stored = project.stored();
    project.write("page", "two");
    project.apply(&[]).success().stderr_has(&["kB were new"]);
    assert_eq!((project.get("/page"), project.stored()), ("two".to_owned(), stored + 3));

    // Without Buildah the image comes from `save`, as with Docker. No layer is new.
    std::os::unix::fs::symlink("/usr/bin/podman", dir.path().join("podman")).expect("a link");
    let only_podman = [("PATH", dir.path().to_str().expect("text")), ("HOLDFAST_BUILDER", "podman")];
    project.apply(&only_podman).success().stdout_has(&["no changes"]);

    project.refuses_bad_input(build);
    assert_eq!(project.get("/page"), "two");
    let pushed = project.run(PROGRAM, &["images", "--pushed", "--json"], &[]).expect_json();
    assert_eq!(pushed["images"].as_array().map(Vec::len), Some(2), "{pushed}");
    let remove = |nth: usize| {
        project.run(
            PROGRAM,
            &["images", "--remove", pushed["images"][nth]["digest"].as_str().expect("a digest")],
            &[],
        )
    };
    assert_wording!("image in use", remove(0).exits(5).error());
    wait_until("the old instance to end", || remove(1).code == 0);
    let refused = project.run(PROGRAM, &["rollback", "--yes"], &[]).exits(4);
    assert_wording!("rollback to a removed image", refused.error());
}
