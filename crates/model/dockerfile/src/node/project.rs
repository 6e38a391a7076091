//! An app, together with the workspace that it may belong to.

use super::{
    package::Package,
    workspace::{self, Member},
};
use crate::{error::GenerateError, folder::resolve, source::Source, syntax::is_word};
use std::{cell::RefCell, collections::BTreeMap, rc::Rc};

/// An app. Unless a method says otherwise, directories are relative to the app.
pub(super) struct Project<'a> {
    /// The files of the app.
    pub source: &'a Source<'a>,
    pub package: Package,
    /// The files from which the dependencies are installed. Outside a workspace, they are those of the app.
    pub root: &'a Source<'a>,
    pub root_package: Package,
    /// The directory of the app relative to the root, which is `.` for the root itself.
    pub path: String,
    pub members: Vec<Member>,
    /// The packages that have been read, by their paths from the root. Scripts lead to the same ones again and again.
    packages: RefCell<BTreeMap<String, Option<Rc<Package>>>>,
}

impl<'a> Project<'a> {
    /// Opens a project that is not below the root of its workspace.
    pub fn at_root(source: &'a Source<'a>) -> Result<Self, GenerateError> {
        Self::below(source, source, ".")
    }

    /// Opens the app in `source`, which is the directory `path` of `root`.
    pub fn below(root: &'a Source<'a>, source: &'a Source<'a>, path: &str) -> Result<Self, GenerateError> {
        Ok(Self {
            source,
            package: Package::read(source, ".")?,
            root,
            root_package: Package::read(root, ".")?,
            path: path.to_owned(),
            members: workspace::members(root)?,
            packages: RefCell::default(),
        })
    }

    /// Whether the app is the root, which is always so outside a workspace.
    pub fn is_root(&self) -> bool {
        self.path == "."
    }

    /// Makes a path that is relative to the root relative to the app.
    pub fn path_from_app(&self, path: &str) -> String {
        if path == self.path {
            return ".".into();
        }
        let height = if self.is_root() { 0 } else { self.path.split('/').count() };
        resolve(&vec![".."; height].join("/"), path)
    }

    /// Makes a path relative to the root. Returns `None` if it is outside the root, or cannot stand in a Dockerfile.
    pub fn path_from_root(&self, path: &str) -> Option<String> {
        let path = resolve(&self.path, path);
        let is_inside = is_word(&path) && !path.starts_with('/') && !path.starts_with("..");
        if is_inside { Some(path) } else { None }
    }

    /// The package in a directory, if that has a valid `package.json`.
    pub fn package_at(&self, directory: &str) -> Option<Rc<Package>> {
        let mut packages = self.packages.borrow_mut();
        let entry = packages.entry(self.path_from_root(directory)?);
        entry.or_insert_with_key(|path| Package::read(self.root, path).ok().map(Rc::new)).clone()
    }

    /// The members that the app depends on, directly or not. Each comes after its own dependencies.
    pub fn needed_members(&self) -> Vec<&Member> {
        let mut needed = Vec::new();
        self.add_dependencies(&self.package, &mut vec![self.path.as_str()], &mut needed);
        needed
    }

    /// The members that the app or the root depends on.
    pub fn linked_members(&self) -> Vec<&Member> {
        let mut linked = Vec::new();
        let mut visited = vec![self.path.as_str()];
        self.add_dependencies(&self.package, &mut visited, &mut linked);
        self.add_dependencies(&self.root_package, &mut visited, &mut linked);
        linked
    }

    /// Whether the app or a member that it needs has one of the dependencies, which are separated by spaces.
    pub fn uses_any(&self, names: &str) -> bool {
        self.package.has_any(names) || self.needed_members().iter().any(|it| it.package.has_any(names))
    }

    /// Whether the running app may load one of the dependencies. The scripts of a root may start any of its members, or a
    /// server in a subfolder.
    pub fn runs_any(&self, names: &str) -> bool {
        let mut subfolders = ["backend", "server", "api"].into_iter().filter(|name| self.source.has(name));
        let is_below_root = self.members.iter().any(|member| member.package.has_any(names))
            || subfolders.any(|name| self.package_at(name).is_some_and(|package| package.has_any(names)));
        self.uses_any(names) || (self.is_root() && is_below_root)
    }

    fn add_dependencies<'p>(
        &'p self,
        package: &Package,
        visited: &mut Vec<&'p str>,
        found: &mut Vec<&'p Member>,
    ) {
        for member in &self.members {
            let is_dependency = member.package.name().is_some_and(|name| package.has(name));
            if is_dependency && !visited.contains(&member.path.as_str()) {
                visited.push(&member.path);
                self.add_dependencies(&member.package, visited, found);
                found.push(member);
            }
        }
    }
}
