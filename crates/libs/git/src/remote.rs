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

/// Why a repository cannot be read. Each text is a clause for users, and says what to do if that is known.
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
    /// The host of the URL cannot be looked up as a name.
    #[error("{host} is no host")]
    InvalidHost {
        /// The host in the URL.
        host: String,
    },
    /// The egress policy forbids the host, because it is not on the internet.
    #[error(
        "{0}; for a forge in a private network, an operator starts the servers with --egress-allow NETWORK"
    )]
    PrivateNetwork(Refused),
    /// The host is refused for another reason, or has no address.
    #[error("{0}")]
    Egress(Refused),
    /// `ssh-keyscan` has found no key.
    #[error("no SSH server answers at port {port} of {host}; check the URL")]
    NoSshServer {
        /// The host in the URL.
        host: String,
        /// The port that was scanned.
        port: u16,
    },
    /// A list has taken too long.
    #[error("{host} did not answer within {LIST_TIMEOUT:?}")]
    Timeout {
        /// The host in the URL.
        host: String,
    },
    /// The output of a fetch lacks the author, the subject or the hash.
    #[error("Git has not described the commit")]
    UnexpectedOutput,
    /// The sandbox could not start Git or read its output.
    #[error("Git has failed: {why}")]
    Sandbox {
        /// The error of the system.
        why: String,
    },
    /// The shell has not found a program.
    #[error("a program is missing; install git and openssh-client")]
    MissingProgram,
    /// The SSH server is not the pinned one.
    #[error(
        "the SSH server has another key than the pinned one; if its operator has changed it, run: holdfast git \
         connect --host-key FINGERPRINT"
    )]
    HostKeyChanged,
    /// The HTTP server asks for a login, and there is no token.
    #[error("the repository is private or does not exist; check the URL, or give a token with --with-token")]
    NeedsToken,
    /// The HTTP server refuses the token.
    #[error(
        "the repository does not accept the token; give one that may read it with: holdfast git connect --with-token"
    )]
    TokenRefused,
    /// The HTTP server does not find the repository.
    #[error("there is no such repository, or the token may not see it; check the URL")]
    NotFound,
    /// A submodule has got no credentials.
    #[error(
        "a private submodule gets credentials only if the connection lists it, and never for a fork; list all of them \
         with: holdfast git connect --submodule {url} --with-token (over SSH without --with-token)"
    )]
    UnlistedSubmodule {
        /// Its URL, or the word `URL` if Git has named none.
        url: String,
    },
    /// Git has failed with a message that is not recognised.
    #[error("Git says: {message}")]
    Unrecognised {
        /// The start of that message, without the token.
        message: String,
    },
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
            format!("https://{host}").parse().map_err(|_| GitError::InvalidHost { host: host.to_owned() })?;
        let mut addresses = egress.addresses(&url).await.map_err(|refused| match refused {
            Refused::Inside { .. } => GitError::PrivateNetwork(refused),
            _ => GitError::Egress(refused),
        })?;

        // Sorting puts IPv4 first. `ssh` gets only the first address, and more hosts have a route for IPv4.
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

        // Each line has the host, and then its key.
        let listed_keys = listed.lines().filter_map(|line| line.split_once(' ')).map(|(_host, key)| key);
        let mut host_keys: Vec<String> =
            listed_keys.filter(|key| keys::fingerprint(key).is_some()).map(str::to_owned).collect();
        if host_keys.is_empty() {
            return Err(GitError::NoSshServer { host: self.url.host().to_owned(), port: self.url.port() });
        }

        // A key for Ed25519 is the shortest.
        host_keys.sort_by_key(String::len);
        Ok(host_keys)
    }

    /// Runs a script that asks the repository's server for a list, and returns its output.
    async fn list(&self, egress: &Client, script: &str) -> Result<String, GitError> {
        match tokio::time::timeout(LIST_TIMEOUT, self.list_without_timeout(egress, script)).await {
            Ok(result) => result,
            Err(_) => Err(GitError::Timeout { host: self.url.host().to_owned() }),
        }
    }

    async fn list_without_timeout(&self, egress: &Client, script: &str) -> Result<String, GitError> {
        let addresses = self.addresses(egress).await?;

        // Git must connect only to the addresses that were checked, so it follows no redirect and resolves no name.
        let mut settings = self.settings();
        settings.push(("http.followRedirects".to_owned(), "false".to_owned()));
        let is_ipv6_literal = self.url.host().starts_with('[');
        if !is_ipv6_literal {
            let texts: Vec<String> = addresses.iter().map(address_for_curl).collect();
            let resolved = format!("{}:{}:{}", self.url.host(), self.url.port(), texts.join(","));
            settings.push(("http.curloptResolve".to_owned(), resolved));
        }

        let mut command = self.command(&format!("ulimit -d {LIST_MEMORY_KIB}; {script}"), &settings);
        if let Some(address) = addresses.first() {
            command.env("ADDRESS", address.to_string());
        }
        self.run(command, None).await
    }

    /// Checks out a commit into `folder`, together with its submodules and LFS files. Returns the commit, and a digest
    /// of the files under `checkout.source.paths`.
    ///
    /// `folder` must be empty and owned by the user [`crate::NOBODY`]. The caller must limit time, memory and disk
    /// space.
    ///
    /// # Errors
    /// Fails if Git fails, or prints something unexpected.
    pub async fn fetch(&self, checkout: &Checkout, folder: &Path) -> Result<(Commit, Digest), GitError> {
        let origin = self.url.web_origin();

        // Only these repositories get the credentials. `None` means all repositories on the host.
        let allowed_repositories = self.listed_repositories(checkout);

        // To tell repositories apart, Git must pass their paths to the credential helper.
        let is_restricted = allowed_repositories.is_some();
        let mut settings = self.settings();
        settings.push(("credential.useHttpPath".to_owned(), is_restricted.to_string()));
        // Without an SSH key, submodules with SSH URLs on the same host are fetched over HTTP instead.
        if !self.url.is_ssh() {
            settings.push((format!("url.{origin}/.insteadOf"), format!("git@{}:", self.url.host())));
        }

        // `FETCH` is a shell script. It gets its helper scripts and its settings in environment variables.
        let mut command = self.command(FETCH, &settings);
        let is_sha256_commit = checkout.commit.len() == 64;
        let object_format = if is_sha256_commit { "sha256" } else { "sha1" };
        command
            .args([&checkout.commit, object_format])
            .args(&checkout.source.paths)
            .env("SSH_FOR_LISTED", SSH_FOR_LISTED)
            .env("UNLISTED", UNLISTED)
            .env("PULL_LFS", PULL_LFS)
            .env("WEB_ORIGIN", &origin)
            .env("LISTED", allowed_repositories.as_deref().unwrap_or_default().join("\n"))
            .env("REQUESTS", ssh_requests(&allowed_repositories.unwrap_or_default()))
            .env("TMPDIR", folder.join(".git"));
        let output = self.run(command, Some(folder)).await?;

        // The script's last three lines are the author, the subject and the hash. `sha256sum` appends `  -` to the
        // hash.
        let lines: Vec<&str> = output.lines().map(str::trim).collect();
        let [.., author, subject, hash] = lines[..] else { return Err(GitError::UnexpectedOutput) };
        let files_digest = format!("sha256:{}", hash.trim_end_matches([' ', '-']))
            .parse()
            .map_err(|_| GitError::UnexpectedOutput)?;
        Ok((Commit::new(&checkout.commit, author, subject), files_digest))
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
        let output = output.map_err(|error| GitError::Sandbox { why: error.to_string() })?;
        match output.status.code() {
            Some(0) => Ok(String::from_utf8_lossy(&output.stdout).into_owned()),
            Some(127) => Err(GitError::MissingProgram),
            _ => Err(self.explain(&String::from_utf8_lossy(&output.stderr))),
        }
    }

    /// Recognises the usual failures in Git's standard error, and quotes Git for the others.
    fn explain(&self, errors: &str) -> GitError {
        // The advice for the repository itself would be wrong for one of its submodules or LFS files.
        let is_about_part = errors.contains("submodule") || errors.contains("batch response");
        if is_about_part {
            let lacks_credentials = errors.contains("could not read Username") || errors.contains(UNLISTED);
            return if lacks_credentials { unlisted_submodule(errors) } else { self.quote(errors) };
        }

        if errors.contains("Host key verification failed") {
            GitError::HostKeyChanged
        } else if errors.contains("Permission denied (") {
            GitError::KeyRefused
        } else if errors.contains("returned error: 30") {
            GitError::Moved
        } else if errors.contains("could not read Username") {
            GitError::NeedsToken
        } else if errors.contains("Authentication failed") || errors.contains("returned error: 403") {
            GitError::TokenRefused
        } else if errors.contains("' not found") {
            GitError::NotFound
        } else {
            self.quote(errors)
        }
    }

    /// An error with the start of Git's own message, in one line and without the token.
    fn quote(&self, errors: &str) -> GitError {
        let mut line = errors.split_whitespace().collect::<Vec<_>>().join(" ");
        if let Some(login) = &self.credentials.token
            && let Some(token) = login.reveal().rsplit(':').next()
        {
            line = line.replace(token, "[token]");
        }

        let message = line.chars().filter(|letter| !letter.is_control()).take(MESSAGE_CHARS_MAX).collect();
        GitError::Unrecognised { message }
    }
}

fn address_for_curl(address: &IpAddr) -> String {
    if address.is_ipv6() { format!("[{address}]") } else { address.to_string() }
}

/// The error for a submodule that has got no credentials. Git names its URL, as in `clone of 'URL' into submodule path`.
fn unlisted_submodule(errors: &str) -> GitError {
    if let Some((_, rest)) = errors.split_once("clone of '")
        && let Some((quoted, _)) = rest.split_once('\'')
        && let Ok(url) = quoted.parse::<RepositoryUrl>()
    {
        return GitError::UnlistedSubmodule { url: url.to_string() };
    }
    GitError::UnlistedSubmodule { url: "URL".to_owned() }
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
