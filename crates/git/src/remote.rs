//! Lists the branches of a repository and fetches its commits, with Git's own program.

use crate::{RepositoryUrl, keys, sandbox};
use holdfast_api::builds::{Checkout, GitCredentials};
use holdfast_egress::{Client, Refused};
use holdfast_types::{Digest, git::Commit};
use std::{collections::BTreeMap, net::IpAddr, path::Path, time::Duration};

/// How long a server waits for a list.
const LIST_TIMEOUT: Duration = Duration::from_secs(20);
/// The memory of each process that a server starts, in KiB.
const LIST_MEMORY_KIB: u32 = 128 << 10;
/// The characters of Git's own message that an error has.
const MESSAGE_CHARS_MAX: usize = 300;

/// Makes `ssh` use the key on the script's input, and only with a server that has the pinned key. That input is both the key
/// file and the file of known hosts, because `KnownHostsCommand` fails in a group other than the one of the user.
const SSH: &str = r#"export GIT_SSH_COMMAND="ssh -F none -i /proc/$$/fd/0 -o IdentitiesOnly=yes -o BatchMode=yes \
    -o ConnectTimeout=15 -o ServerAliveInterval=20 -o StrictHostKeyChecking=yes -o HostKeyAlias=pinned \
    -o UserKnownHostsFile=/dev/null -o GlobalKnownHostsFile=/proc/$$/fd/0 -o UpdateHostKeys=no \
    ${ADDRESS:+-o HostName=$ADDRESS}""#;
/// Gives Git the token. If `$LISTED` is set, the path that Git asks for must be one of its lines: Git itself would match each
/// repository below such a path too.
const HELPER: &str = r#"!f() {
    if [ -n "${LISTED-}" ]; then
        path=$(sed -n 's/^path=//p')
        path=${path%/}
        printf '%s\n' "$LISTED" | grep -qxF -e "${path%/info/lfs}" || return 0
    fi
    [ -z "$TOKEN" ] || printf 'username=%s\npassword=%s\n' "$LOGIN" "$TOKEN"
}; f"#;
/// Fetches the LFS files of one repository. Git LFS asks for the credentials of the repository itself, wherever on its host
/// `.lfsconfig` leads. So that file must name the LFS server of a listed repository, or it gets no token.
const PULL_LFS: &str = r#"
    if [ -n "${LISTED-}" ] && [ -n "$(git ls-files .lfsconfig)" ]; then
        endpoint=$(git lfs env | sed -n 's/^Endpoint=\([^ ]*\).*/\1/p')
        name=${endpoint#"$WEB_ORIGIN"/}
        [ "$name" != "$endpoint" ] && printf '%s\n' "$LISTED" | grep -qxF -e "${name%/info/lfs}" || export TOKEN=
    fi
    [ -z "$(git ls-files ':(attr:filter=lfs)')" ] || git lfs pull >&2"#;
/// Stands in for `ssh`. It runs `$PINNED_SSH` only if its last argument, the command for the server, is a line of `$REQUESTS`.
const SSH_FOR_LISTED: &str = r#"
    for request; do :; done
    set -f
    IFS='
'
    for listed in $REQUESTS; do
        [ "$request" != "$listed" ] || eval "exec $PINNED_SSH \"\$@\""
    done
    echo "$UNLISTED" >&2
    exit 1"#;
/// What that script prints for another repository. Git passes on only its text, and not its exit code.
const UNLISTED: &str = "the connection does not list this repository, so it gets no deploy key.";
/// Checks out the commit `$2` of the repository `$1`, whose ids have the format `$3`. Prints its author, its subject,
/// and a hash of the files that the other arguments match.
const FETCH: &str = r#"
    umask 022
    if [ -n "${REQUESTS-}" ]; then
        export PINNED_SSH="$GIT_SSH_COMMAND" GIT_SSH_VARIANT=ssh GIT_SSH_COMMAND='sh -c "$SSH_FOR_LISTED" ssh'
    fi
    git init --quiet --template= --object-format="$3"
    git remote add origin "$1"
    git fetch --quiet --depth=1 --no-tags origin "$2"
    GIT_LFS_SKIP_SMUDGE=1 git checkout --quiet --detach "$2"
    sh -ec "$PULL_LFS"
    if [ -f .gitmodules ]; then
        GIT_LFS_SKIP_SMUDGE=1 git submodule --quiet update --init --recursive --depth=1
        git submodule --quiet foreach --recursive 'sh -ec "$PULL_LFS"'
    fi
    shift 3
    git log -1 --format='%<(200,trunc)%an%n%<(200,trunc)%s'
    git ls-files --stage -- "$@" >.git/files
    [ $# = 0 ] || [ -s .git/files ] || { echo "no file is in the paths that are deployed: $*" >&2; exit 1; }
    sha256sum <.git/files"#;

/// Why a repository cannot be read. Each text is a clause for users, with the way on.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum GitError {
    /// The SSH server does not let the deploy key read the repository.
    #[error("the repository does not accept the deploy key; add the key in its settings, and check the URL")]
    KeyRefused,
    /// The HTTP server answers with a redirect.
    #[error(
        "the repository has moved, or its URL lacks .git; connect the URL that its forge shows for cloning"
    )]
    Moved,
    /// Anything else.
    #[error("{0}")]
    Other(String),
}

/// A repository with what is needed to read it.
#[derive(Clone, Debug)]
pub struct Remote {
    /// Where it is.
    pub url: RepositoryUrl,
    /// They are sent to the host of the URL only.
    pub credentials: GitCredentials,
    /// The key that an SSH server must have.
    pub host_key: Option<String>,
}

impl Remote {
    /// The addresses of its host that the egress policy allows. Git is held to these, whatever DNS says later.
    async fn addresses(&self, egress: &Client) -> Result<Vec<IpAddr>, GitError> {
        let host = self.url.host();
        let url =
            format!("https://{host}").parse().map_err(|_| GitError::Other(format!("{host} is no host")))?;
        let mut addresses = egress.addresses(&url).await.map_err(|refused| match refused {
            Refused::Inside { .. } => GitError::Other(format!(
                "{refused}; for a forge in a private network, an operator starts the servers with --egress-allow NETWORK"
            )),
            _ => GitError::Other(refused.to_string()),
        })?;
        // `ssh` gets only the first, and more hosts have a route for IPv4.
        addresses.sort();
        Ok(addresses)
    }

    /// The commit of each branch, by its name.
    ///
    /// # Errors
    /// The repository cannot be read within twenty seconds, or the egress policy forbids its address.
    pub async fn branches(&self, egress: &Client) -> Result<BTreeMap<String, String>, GitError> {
        let listed = self.list(egress, r#"git ls-remote --heads -- "$1""#).await?;
        let heads = listed.lines().filter_map(|line| line.split_once("\trefs/heads/"));
        Ok(heads
            .filter(|(id, _)| Commit::is_id(id))
            .map(|(id, name)| (name.to_owned(), id.to_owned()))
            .collect())
    }

    /// The branch that a clone would check out; none in an empty repository.
    ///
    /// # Errors
    /// As for [`Self::branches`].
    pub async fn default_branch(&self, egress: &Client) -> Result<Option<String>, GitError> {
        let listed = self.list(egress, r#"git ls-remote --symref -- "$1" HEAD"#).await?;
        let name =
            listed.lines().find_map(|line| line.strip_prefix("ref: refs/heads/")?.strip_suffix("\tHEAD"));
        Ok(name.map(str::to_owned))
    }

    /// The keys of its SSH server, that for Ed25519 first.
    ///
    /// # Errors
    /// As for [`Self::branches`].
    pub async fn host_keys(&self, egress: &Client) -> Result<Vec<String>, GitError> {
        let script =
            format!(r#"ssh-keyscan -t ed25519,ecdsa,rsa -p {} "$ADDRESS" || [ $? = 1 ]"#, self.url.port());
        let listed = self.list(egress, &script).await?;
        let found = listed.lines().filter_map(|line| Some(line.split_once(' ')?.1.to_owned()));
        let mut found: Vec<String> = found.filter(|key| keys::fingerprint(key).is_some()).collect();
        found.sort_by_key(String::len);
        if found.is_empty() {
            let host = self.url.host();
            let port = self.url.port();
            return Err(GitError::Other(format!(
                "no SSH server answers at port {port} of {host}; check the URL"
            )));
        }
        Ok(found)
    }

    async fn list(&self, egress: &Client, script: &str) -> Result<String, GitError> {
        let listed = async {
            let addresses = self.addresses(egress).await?;
            let mut settings = self.settings();
            settings.push(("http.followRedirects".to_owned(), "false".to_owned()));
            if !self.url.host().starts_with('[') {
                let text = |it: &IpAddr| if it.is_ipv6() { format!("[{it}]") } else { it.to_string() };
                let all = addresses.iter().map(text).collect::<Vec<_>>().join(",");
                let resolved = format!("{}:{}:{all}", self.url.host(), self.url.port());
                settings.push(("http.curloptResolve".to_owned(), resolved));
            }
            let mut command = self.command(&format!("ulimit -d {LIST_MEMORY_KIB}; {script}"), &settings);
            command.envs(addresses.first().map(|address| ("ADDRESS", address.to_string())));
            self.run(command, None).await
        };
        let late = |_| GitError::Other(format!("{} did not answer within {LIST_TIMEOUT:?}", self.url.host()));
        tokio::time::timeout(LIST_TIMEOUT, listed).await.map_err(late)?
    }

    /// Checks out a commit with its submodules and LFS files into an empty folder that [`crate::NOBODY`] owns. Returns
    /// the commit, and a digest of the files in the connection's paths. The caller bounds time, memory and space.
    ///
    /// # Errors
    /// Git has failed.
    pub async fn fetch(&self, checkout: &Checkout, folder: &Path) -> Result<(Commit, Digest), GitError> {
        let origin = self.url.web_origin();
        let listed = self.listed_repositories(checkout);

        let mut settings = self.settings();
        settings.push(("credential.useHttpPath".to_owned(), listed.is_some().to_string()));
        if !self.url.is_ssh() {
            settings.push((format!("url.{origin}/.insteadOf"), format!("git@{}:", self.url.host())));
        }
        let mut command = self.command(FETCH, &settings);
        let format = if checkout.commit.len() == 64 { "sha256" } else { "sha1" };
        command
            .args([&checkout.commit, format])
            .args(&checkout.source.paths)
            .env("SSH_FOR_LISTED", SSH_FOR_LISTED)
            .env("UNLISTED", UNLISTED)
            .env("PULL_LFS", PULL_LFS)
            .env("WEB_ORIGIN", &origin)
            .env("LISTED", listed.as_deref().unwrap_or_default().join("\n"))
            .env("REQUESTS", ssh_requests(&listed.unwrap_or_default()))
            .env("TMPDIR", folder.join(".git"));
        let output = self.run(command, Some(folder)).await?;
        let unexpected = || GitError::Other("Git has not described the commit".to_owned());
        let [.., author, subject, hash] = output.lines().map(str::trim).collect::<Vec<_>>()[..] else {
            return Err(unexpected());
        };
        let files =
            format!("sha256:{}", hash.trim_end_matches([' ', '-'])).parse().map_err(|_| unexpected())?;
        Ok((Commit::new(&checkout.commit, author, subject), files))
    }

    /// The repositories on this host that get the credentials in a fetch, each with and without `.git`, as in `team/app`. None
    /// means all of them.
    fn listed_repositories(&self, checkout: &Checkout) -> Option<Vec<String>> {
        let is_fork = checkout.pull.is_some_and(|pull| pull.is_fork);
        if checkout.submodules.is_none() && !is_fork {
            return None;
        }

        let submodules =
            checkout.submodules.iter().flatten().filter_map(|url| url.parse::<RepositoryUrl>().ok());
        let mut names = Vec::new();
        for url in submodules.chain([self.url.clone()]).filter(|url| url.host() == self.url.host()) {
            names.push(url.name().to_owned());
            names.push(format!("{}.git", url.name()));
        }
        Some(names)
    }

    /// Git's whole configuration. The token is only for the host of the repository.
    fn settings(&self) -> Vec<(String, String)> {
        let fixed = [
            ("core.fsync", "none"),
            ("core.hooksPath", "/dev/null"),
            ("maintenance.auto", "false"),
            ("http.lowSpeedLimit", "100"),
            ("http.lowSpeedTime", "60"),
            // Without this line, `git lfs pull` takes LFS for not installed, leaves the pointers, and succeeds.
            ("filter.lfs.clean", "git-lfs clean -- %f"),
            ("filter.lfs.process", "git-lfs filter-process"),
            ("filter.lfs.required", "true"),
        ];
        let mut settings = Vec::from(fixed.map(|(key, value)| (key.to_owned(), value.to_owned())));

        if self.credentials.token.is_some() {
            settings.push((format!("credential.{}.helper", self.url.web_origin()), HELPER.to_owned()));
        }
        settings
    }

    /// A script whose first argument is the URL.
    fn command(&self, script: &str, settings: &[(String, String)]) -> tokio::process::Command {
        let mut command = sandbox::shell(&format!("{SSH}\n{script}"));
        command.arg(self.url.to_string());
        command.envs([
            ("GIT_CONFIG_NOSYSTEM", "1"),
            ("GIT_ATTR_NOSYSTEM", "1"),
            ("GIT_TERMINAL_PROMPT", "0"),
        ]);
        command
            .env("GIT_ALLOW_PROTOCOL", "https:http:ssh")
            .env("GIT_CONFIG_COUNT", settings.len().to_string());
        for (index, (key, value)) in settings.iter().enumerate() {
            command
                .env(format!("GIT_CONFIG_KEY_{index}"), key)
                .env(format!("GIT_CONFIG_VALUE_{index}"), value);
        }
        if let Some(token) = &self.credentials.token {
            let (login, token) = token.reveal().split_once(':').unwrap_or(("x-access-token", token.reveal()));
            command.env("LOGIN", login).env("TOKEN", token);
        }
        command
    }

    async fn run(&self, command: tokio::process::Command, folder: Option<&Path>) -> Result<String, GitError> {
        let mut keys = self.credentials.key.as_ref().map_or("", |key| key.reveal()).to_owned();
        if let Some(host_key) = &self.host_key {
            keys += &format!("\npinned {host_key}\n");
        }

        let output = sandbox::run(command, folder, &keys).await;
        let output = output.map_err(|error| GitError::Other(format!("Git has failed: {error}")))?;
        match output.status.code() {
            Some(0) => Ok(String::from_utf8_lossy(&output.stdout).into_owned()),
            Some(127) => {
                Err(GitError::Other("a program is missing; install git and openssh-client".to_owned()))
            }
            _ => Err(self.explain(&String::from_utf8_lossy(&output.stderr))),
        }
    }

    /// Puts the usual failures into words with a way on, and quotes Git for the others.
    fn explain(&self, errors: &str) -> GitError {
        let is_of_part = errors.contains("submodule") || errors.contains("batch response");
        let says = |texts: &[&str]| !is_of_part && texts.iter().any(|text| errors.contains(text));
        let lacks_credentials = errors.contains("could not read Username") || errors.contains(UNLISTED);
        if is_of_part && lacks_credentials {
            return unlisted_submodule(errors);
        }

        let text = if says(&["Host key verification failed"]) {
            "the SSH server has another key than the pinned one; if its operator has changed it, run: holdfast git \
             connect --host-key FINGERPRINT"
        } else if says(&["Permission denied ("]) {
            return GitError::KeyRefused;
        } else if says(&["returned error: 30"]) {
            return GitError::Moved;
        } else if says(&["could not read Username"]) {
            "the repository is private or does not exist; check the URL, or give a token with --with-token"
        } else if says(&["Authentication failed", "returned error: 403"]) {
            "the repository does not accept the token; give one that may read it with: holdfast git connect --with-token"
        } else if says(&["' not found"]) {
            "there is no such repository, or the token may not see it; check the URL"
        } else {
            let mut quoted = errors.split_whitespace().collect::<Vec<_>>().join(" ");
            if let Some(token) = self.credentials.token.as_ref().and_then(|it| it.reveal().rsplit(':').next())
            {
                quoted = quoted.replace(token, "[token]");
            }
            let quoted: String =
                quoted.chars().filter(|it| !it.is_control()).take(MESSAGE_CHARS_MAX).collect();
            return GitError::Other(format!("Git says: {quoted}"));
        };
        GitError::Other(text.to_owned())
    }
}

/// The error for a submodule that has got no credentials. Git names its URL, as in `clone of 'URL' into submodule path`.
fn unlisted_submodule(errors: &str) -> GitError {
    let named = errors
        .split_once("clone of '")
        .and_then(|(_, rest)| rest.split_once('\'')?.0.parse::<RepositoryUrl>().ok());
    let url = named.map_or("URL".to_owned(), |url| url.to_string());
    GitError::Other(format!(
        "a private submodule gets credentials only if the connection lists it, and never for a fork; list all of them \
         with: holdfast git connect --submodule {url} --with-token (over SSH without --with-token)"
    ))
}

/// The commands with which Git and Git LFS read these repositories over SSH, one in each line.
fn ssh_requests(names: &[String]) -> String {
    let mut requests = String::new();
    for name in names {
        // The path begins with a slash in a URL with `ssh://`, and not in the form `git@host:path`.
        for path in [name.clone(), format!("/{name}")] {
            requests += &format!("git-upload-pack '{path}'\n");
            requests += &format!("git-lfs-authenticate {path} download\n");
            requests += &format!("git-lfs-transfer {path} download\n");
        }
    }
    requests
}
