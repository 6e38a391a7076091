//! The arguments that a build gets from its app: the app's URL, and the variables that are meant for browsers.
//!
//! For one name, `image.build.args` wins over a variable of the environment, and that over `env` of the manifest.
//! A build never gets the value of a secret this way, because arguments are stored in the image.

use super::build_inputs::Inputs;
use crate::failure::Failure;
use holdfast_api::Code;
use holdfast_dockerfile::{BROWSER_PREFIXES, GENERATED_HEADER, declare_build_args, is_for_browsers};
use holdfast_types::{
    Name, SecretKey,
    manifest::{Manifest, Process, RouteUrl, RouteUrls, has_route_reference},
    secret_reference,
    web_port::WEB_PROCESS,
};
use std::collections::BTreeMap;

/// The argument with the URL of the app.
const URL_ARG: &str = "HOLDFAST_APP_URL";
/// The argument with the host name in that URL.
const HOST_ARG: &str = "HOLDFAST_APP_HOST";

/// What an app has for the build of one image.
pub(super) struct BuildValues<'a> {
    pub(super) manifest: &'a Manifest,
    /// The reference of the image in the manifest.
    pub(super) reference: &'a str,
    /// The variables of the environment. A secret has no value.
    pub(super) variables: &'a BTreeMap<SecretKey, Option<String>>,
    pub(super) urls: &'a RouteUrls,
}

/// Whether [`BuildValues::give_to`] can make a difference to a build.
pub(super) fn takes_values(inputs: &Inputs) -> bool {
    takes_public_variables(inputs)
        || [URL_ARG, HOST_ARG].iter().any(|name| inputs.dockerfile.contains(name))
        || inputs.build.args.values().any(|value| has_route_reference(value))
}

impl BuildValues<'_> {
    /// Adds the values to the arguments of a build, and declares them in a generated Dockerfile.
    ///
    /// # Errors
    /// Fails with `build_failed` if an argument refers to the URL of a process that has none.
    pub(super) fn give_to(&self, mut inputs: Inputs) -> Result<Inputs, Failure> {
        let mut args = self.variables_of_manifest(&inputs);
        if takes_public_variables(&inputs) {
            for (name, value) in self.variables.iter().filter(|(name, _)| is_for_browsers(name.as_str())) {
                match value {
                    Some(value) => args.insert(name.to_string(), value.clone()),
                    None => args.remove(name.as_str()),
                };
            }
        }

        if let Some(RouteUrl { url, host }) = self.own_url() {
            for (name, value) in [(URL_ARG, url.as_str()), (HOST_ARG, host.as_str())] {
                // Builders warn of an argument that the Dockerfile does not declare.
                if declare_build_args(&inputs.dockerfile, [name]).contains(name) {
                    args.insert(name.to_owned(), value.to_owned());
                }
            }
        }

        args.append(&mut inputs.build.args);
        for (name, value) in &mut args {
            *value = self.urls.fill(value);
            if has_route_reference(value) {
                return Err(unknown_url(name, value));
            }
        }

        inputs.dockerfile = declare_build_args(&inputs.dockerfile, args.keys().map(String::as_str));
        inputs.build.args = args;
        Ok(inputs)
    }

    /// The public variables in `env` of the processes that run the image.
    fn variables_of_manifest(&self, inputs: &Inputs) -> BTreeMap<String, String> {
        let mut variables = BTreeMap::new();
        for (_, process) in self.processes() {
            for (name, value) in &process.env {
                // The default of an `ARG` is what Docker builds with, so a variable for run time must not replace it.
                let is_wanted = is_generated(inputs) || declares_without_default(&inputs.dockerfile, name);
                let is_plain = !secret_reference::is_special(value) && name.parse::<SecretKey>().is_ok();
                if is_for_browsers(name) && is_wanted && is_plain {
                    variables.entry(name.clone()).or_insert_with(|| value.clone());
                }
            }
        }
        variables
    }

    /// The URL of a process that runs the image. If none of them has one, it is that of `web`, or else the first.
    fn own_url(&self) -> Option<&RouteUrl> {
        let urls = &self.urls.processes;
        let of_image = self.processes().into_iter().find_map(|(name, _)| urls.get(name));
        let of_any = urls.iter().min_by_key(|(name, _)| name.as_str() != WEB_PROCESS).map(|(_, url)| url);
        of_image.or(of_any)
    }

    /// The processes that run the image, with `web` first.
    fn processes(&self) -> Vec<(&Name, &Process)> {
        let app_image = &self.manifest.image.reference;
        let mut processes: Vec<_> = self.manifest.processes.iter().collect();
        processes.retain(|(_, process)| process.image.as_ref().unwrap_or(app_image) == self.reference);
        processes.sort_by_key(|(name, _)| name.as_str() != WEB_PROCESS);
        processes
    }
}

fn is_generated(inputs: &Inputs) -> bool {
    inputs.dockerfile.starts_with(GENERATED_HEADER)
}

fn takes_public_variables(inputs: &Inputs) -> bool {
    is_generated(inputs) || BROWSER_PREFIXES.iter().any(|prefix| inputs.dockerfile.contains(prefix))
}

/// Whether a Dockerfile has the line `ARG NAME`, and gives that argument a value nowhere.
fn declares_without_default(dockerfile: &str, name: &str) -> bool {
    let mut is_declared = false;
    for line in dockerfile.lines() {
        let mut words = line.split_whitespace();
        if !words.next().is_some_and(|keyword| keyword.eq_ignore_ascii_case("ARG")) {
            continue;
        }

        for word in words {
            if word.split_once('=').is_some_and(|(declared, _)| declared == name) {
                return false;
            }
            is_declared |= word == name;
        }
    }
    is_declared
}

fn unknown_url(name: &str, value: &str) -> Failure {
    Failure::new(
        Code::BuildFailed,
        format!("the build argument {name} refers to a URL that is not known: {value}"),
        "write ${routes.PROCESS.url} or ${routes.PROCESS.host} for a process that has an http route",
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::manifest::Build;
    use serde_json::json;

    /// The arguments of a build of `web`, which is at `https://shop.example`.
    fn args(dockerfile: &str, declared: &[(&str, &str)]) -> Result<Vec<String>, Failure> {
        let env = json!({
            "VITE_API": "${routes.api.url}/v1", "VITE_KEY": "${secrets.KEY}", "VITE_NAME": "manifest", "MODE": "fast",
        });
        let manifest = json!({
            "app": "shop",
            "image": { "ref": "build:0" },
            "processes": { "api": { "image": "build:1", "env": { "VITE_OTHER": "1" } }, "web": { "env": env } },
        });
        let urls = json!({ "processes": {
            "api": { "url": "https://api.example", "host": "api.example" },
            "web": { "url": "https://shop.example", "host": "shop.example" },
        } });
        let values = BuildValues {
            manifest: &serde_json::from_value(manifest).expect("a manifest"),
            reference: "build:0",
            variables: &[("VITE_NAME".parse().expect("a name"), Some("variable".to_owned()))].into(),
            urls: &serde_json::from_value(urls).expect("URLs"),
        };

        let args = declared.iter().map(|(name, value)| (name.to_string(), value.to_string())).collect();
        let inputs = values.give_to(Inputs {
            build: Build { args, ..Build::default() },
            context: Default::default(),
            dockerfile: dockerfile.to_owned(),
            dockerfile_ignore_rules: None,
            context_ignore_rules: String::new(),
            own_ignore_rules: String::new(),
            left_out: Default::default(),
            notes: Vec::new(),
        })?;
        Ok(inputs.build.args.iter().map(|(name, value)| format!("{name}={value}")).collect())
    }

    #[test]
    fn dockerfile_gets_the_url_only_if_it_asks() {
        assert!(args("FROM a", &[]).expect("valid").is_empty());
        assert_eq!(
            args("ARG HOLDFAST_APP_URL", &[]).expect("valid"),
            ["HOLDFAST_APP_URL=https://shop.example"]
        );
        assert_eq!(args("FROM a", &[("SITE", "${routes.web.host}")]).expect("valid"), ["SITE=shop.example"]);
        assert!(args("FROM a", &[("SITE", "${routes.wbe.url}")]).is_err());
    }

    #[test]
    fn public_variables_of_the_manifest_reach_the_build() {
        let all = ["VITE_API=https://api.example/v1", "VITE_NAME=variable"];
        assert_eq!(args(GENERATED_HEADER, &[]).expect("valid"), all);
        assert_eq!(args("ARG VITE_API VITE_KEY", &[]).expect("valid"), all);
        assert_eq!(args("ARG VITE_API=/v2", &[("VITE_NAME", "arg")]).expect("valid"), ["VITE_NAME=arg"]);
    }
}
