//! What a role is held on.

use crate::{Name, NamespacePath, ParseError};
use serde::{Deserialize, Serialize};
use std::{fmt, str::FromStr};

/// What a role is held on. Scopes go by name, so one can be granted before its app exists.
///
/// As text: `cluster`, `org:main`, `app:main/shop`, `env:main/shop/prod`, `previews:main/shop`,
/// `namespace:main/shop/prod`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub enum RoleScope {
    /// Nodes, servers, keys, the list of orgs and their quotas. It does not contain the orgs.
    Cluster,
    /// Everything in an org.
    Org(Name),
    /// All environments of an app: org and app.
    App(Name, Name),
    /// One environment: org, app and environment.
    Env(Name, Name, Name),
    /// A configuration namespace of an org, and those below its path.
    Namespace(Name, NamespacePath),
    /// The previews of an app, and the creation of new ones: org and app.
    Previews(Name, Name),
    /// One preview, which both `Previews` and `Env` contain. No role is held on it.
    Preview(Name, Name, Name),
}

crate::text_values::plain_schema!(RoleScope, "scope of a role", "string");

impl RoleScope {
    /// The org that it is in; none for the cluster.
    pub const fn org(&self) -> Option<&Name> {
        match self {
            Self::Cluster => None,
            Self::Org(org)
            | Self::App(org, _)
            | Self::Env(org, ..)
            | Self::Namespace(org, _)
            | Self::Previews(org, _)
            | Self::Preview(org, ..) => Some(org),
        }
    }

    /// The scope of an environment as that of a preview. Other scopes stay.
    pub fn into_preview(self) -> Self {
        match self {
            Self::Env(org, app, env) => Self::Preview(org, app, env),
            other => other,
        }
    }

    /// Whether a role on this scope also applies to `inner`.
    pub fn contains(&self, inner: &Self) -> bool {
        self.org() == inner.org()
            && match (self, inner) {
                (Self::Org(_), _) => true,
                (Self::App(_, app), Self::Env(_, of, _) | Self::Previews(_, of))
                | (Self::App(_, app) | Self::Previews(_, app), Self::Preview(_, of, _)) => app == of,
                (Self::Env(_, app, env), Self::Preview(_, of, name)) => app == of && env == name,
                (Self::Namespace(_, path), Self::Namespace(_, below)) => {
                    let rest = below.as_str().strip_prefix(path.as_str());
                    rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
                }
                _ => self == inner,
            }
    }

    /// Whether one of the two contains the other.
    pub fn overlaps(&self, other: &Self) -> bool {
        self.contains(other) || other.contains(self)
    }

    /// The flags that name it on the command line.
    pub fn flags(&self) -> String {
        match self {
            Self::Cluster => "--cluster".to_owned(),
            Self::Org(org) => format!("--org {org}"),
            Self::App(org, app) => format!("--org {org} --app {app}"),
            Self::Env(org, app, env) | Self::Preview(org, app, env) => {
                format!("--org {org} --app {app} --env {env}")
            }
            Self::Previews(org, app) => format!("--org {org} --app {app} --previews"),
            Self::Namespace(org, path) => format!("--org {org} --namespace {path}"),
        }
    }
}

impl fmt::Display for RoleScope {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Cluster => f.write_str("cluster"),
            Self::Org(org) => write!(f, "org:{org}"),
            Self::App(org, app) => write!(f, "app:{org}/{app}"),
            Self::Env(org, app, env) => write!(f, "env:{org}/{app}/{env}"),
            Self::Namespace(org, path) => write!(f, "namespace:{org}/{path}"),
            Self::Previews(org, app) => write!(f, "previews:{org}/{app}"),
            Self::Preview(org, app, env) => write!(f, "preview:{org}/{app}/{env}"),
        }
    }
}

impl FromStr for RoleScope {
    type Err = ParseError;

    fn from_str(text: &str) -> Result<Self, ParseError> {
        let (kind, names) = text.split_once(':').unwrap_or((text, ""));
        Ok(match (kind, &names.split('/').collect::<Vec<_>>()[..]) {
            ("cluster", [""]) => Self::Cluster,
            ("org", [org]) => Self::Org(org.parse()?),
            ("app", [org, app]) => Self::App(org.parse()?, app.parse()?),
            ("env", [org, app, env]) => Self::Env(org.parse()?, app.parse()?, env.parse()?),
            ("previews", [org, app]) => Self::Previews(org.parse()?, app.parse()?),
            ("preview", [org, app, env]) => Self::Preview(org.parse()?, app.parse()?, env.parse()?),
            ("namespace", [org, path @ ..]) => Self::Namespace(org.parse()?, path.join("/").parse()?),
            _ => {
                let why = "expected cluster, org:ORG, app:ORG/APP, env:ORG/APP/ENV, previews:ORG/APP or namespace:ORG/PATH";
                return Err(ParseError::new("scope of a role", text, why));
            }
        })
    }
}

impl From<RoleScope> for String {
    fn from(scope: RoleScope) -> Self {
        scope.to_string()
    }
}

impl TryFrom<String> for RoleScope {
    type Error = ParseError;

    fn try_from(text: String) -> Result<Self, ParseError> {
        text.parse()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scope_contains_only_itself_and_what_is_below() {
        let below = [
            ("cluster", ""),
            (
                "org:a",
                "app:a/b env:a/b/c env:a/bb/c namespace:a/b namespace:a/b/c namespace:a/bb \
                 previews:a/b preview:a/b/c preview:a/b/d preview:a/bb/c",
            ),
            ("org:b", "env:b/b/c"),
            ("app:a/b", "env:a/b/c previews:a/b preview:a/b/c preview:a/b/d"),
            ("env:a/b/c", "preview:a/b/c"),
            ("env:a/bb/c", "preview:a/bb/c"),
            ("previews:a/b", "preview:a/b/c preview:a/b/d"),
            ("preview:a/b/c", ""),
            ("preview:a/b/d", ""),
            ("preview:a/bb/c", ""),
            ("env:b/b/c", ""),
            ("namespace:a/b", "namespace:a/b/c"),
            ("namespace:a/b/c", ""),
            ("namespace:a/bb", ""),
        ];
        for (outer, contained) in below {
            let scope: RoleScope = outer.parse().unwrap();
            assert_eq!(scope.to_string(), outer);
            for (inner, _) in below {
                let expected = inner == outer || contained.split(' ').any(|text| text == inner);
                assert_eq!(scope.contains(&inner.parse().unwrap()), expected, "{outer} {inner}");
            }
        }
        for invalid in ["", "org", "org:a/b", "app:a", "env:a/b", "namespace:a", "cluster:a"] {
            assert!(invalid.parse::<RoleScope>().is_err(), "{invalid}");
        }
    }
}
