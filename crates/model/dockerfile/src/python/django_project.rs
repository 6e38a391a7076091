//! Finds a Django project, and the settings that it has for production.

use super::code::{Code, is_dotted_name};
use crate::{
    error::GenerateError,
    folder::resolve,
    settings::{Answer, Choice, Question},
    source::Source,
};

/// The modules of settings that are followed through `from … import *`.
const SETTINGS_MODULES_MAX: usize = 8;
const DEVELOPMENT_NAMES: [&str; 4] = ["dev", "development", "local", "base"];
const PRODUCTION_NAMES: [&str; 2] = ["production", "prod"];

pub(super) struct Project {
    /// The directory of `manage.py`, which is empty for the project's own.
    pub directory: String,
    /// The module of settings that `manage.py` names.
    pub default_module: String,
    /// The module of settings that the app runs with.
    pub module: String,
    /// That module, after those that it imports.
    pub settings: Code,
}

impl Project {
    /// The directory that has Django's `manage.py`: the project's own, or one directly below it.
    pub fn find_directory(source: &Source<'_>) -> Result<Option<String>, GenerateError> {
        if source.text("manage.py")?.contains("django") {
            return Ok(Some(String::new()));
        }

        let mut directories = Vec::new();
        for path in source.children(".", "") {
            let is_app = !path.starts_with("./test") && !path.starts_with("./example");
            if is_app && source.text(&format!("{path}/manage.py"))?.contains("django") {
                directories.push(resolve("", &path));
            }
        }
        if directories.len() <= 1
            || source.settings.start_command.is_some()
            || source.procfile_command.is_some()
        {
            return Ok(if directories.len() == 1 { directories.pop() } else { None });
        }

        let mut choices = Vec::new();
        for directory in directories {
            choices
                .push(Choice { effect: format!("deploy {directory}"), answer: Answer::Directory(directory) });
        }
        Err(GenerateError::Undecided(Question { reason: "several folders have a manage.py".into(), choices }))
    }

    /// Reads the project with the settings that `manage.py` names.
    pub fn read(source: &Source<'_>, directory: String) -> Result<Self, GenerateError> {
        let manage = Code::parse(&source.text(&resolve(&directory, "manage.py"))?);
        let module = named_settings(&manage).or_else(|| settings_beside_wsgi(source, &directory));
        let module = module.ok_or(GenerateError::NoDjangoSettings)?;

        let mut project =
            Self { directory, default_module: module.clone(), module, settings: Code::default() };
        project.read_settings(source)?;
        Ok(project)
    }

    /// Switches to the settings of production, where the project has such beside those of development.
    pub fn prefer_production(&mut self, source: &Source<'_>) -> Result<(), GenerateError> {
        let wsgi = self.module_text(source, &format!("{}.wsgi", self.package()))?;
        if let Some(module) = named_settings(&Code::parse(&wsgi))
            && self.module_path(source, &module).is_some()
        {
            self.module = module;
        }

        // A package with code of its own chooses among its modules by itself.
        let is_empty = Code::parse(&self.module_text(source, &self.module)?).statements.is_empty();
        let parent = match self.module.rsplit_once('.') {
            Some((parent, name)) if DEVELOPMENT_NAMES.contains(&name) => Some(parent),
            _ if is_empty => Some(self.module.as_str()),
            _ => None,
        };
        if let Some(parent) = parent {
            let mut modules = Vec::from(PRODUCTION_NAMES.map(|name| format!("{parent}.{name}")));
            if is_empty {
                modules.push(format!("{parent}.base"));
            }
            if let Some(module) =
                modules.into_iter().find(|module| self.module_path(source, module).is_some())
            {
                self.module = module;
            }
        }
        self.read_settings(source)
    }

    /// The package that has the settings.
    pub fn package(&self) -> &str {
        self.default_module.split('.').next().unwrap_or_default()
    }

    /// The text of a module of the project, which is empty if the module is missing.
    pub fn module_text(&self, source: &Source<'_>, module: &str) -> Result<String, GenerateError> {
        match self.module_path(source, module) {
            Some(path) => source.text(&path),
            None => Ok(String::new()),
        }
    }

    pub fn module_path(&self, source: &Source<'_>, module: &str) -> Option<String> {
        let stem = resolve(&self.directory, &module.replace('.', "/"));
        [format!("{stem}.py"), format!("{stem}/__init__.py")].into_iter().find(|path| source.has(path))
    }

    fn read_settings(&mut self, source: &Source<'_>) -> Result<(), GenerateError> {
        let mut modules = vec![self.module.clone()];
        let mut texts = Vec::new();
        while let Some(module) = modules.get(texts.len()).cloned()
            && texts.len() < SETTINGS_MODULES_MAX
        {
            let text = self.module_text(source, &module)?;
            let is_package =
                self.module_path(source, &module).is_some_and(|path| path.ends_with("/__init__.py"));
            let package = if is_package { &module } else { module.rsplit_once('.').map_or("", |it| it.0) };

            for imported in star_imports(&Code::parse(&text), package) {
                if !modules.contains(&imported) {
                    modules.push(imported);
                }
            }
            texts.push(text);
        }

        self.settings = Code::default();
        for text in texts.iter().rev() {
            self.settings.append(text);
        }
        Ok(())
    }
}

/// The module that the code puts into `DJANGO_SETTINGS_MODULE`.
fn named_settings(code: &Code) -> Option<String> {
    for statement in &code.statements {
        let mut strings = statement.strings().skip_while(|text| *text != "DJANGO_SETTINGS_MODULE");
        if let Some(module) = strings.find(|text| *text != "DJANGO_SETTINGS_MODULE")
            && is_dotted_name(module)
        {
            return Some(module.to_owned());
        }
    }
    None
}

/// The settings of the only package that has a `wsgi.py`, for a `manage.py` that computes their name or expects a variable.
fn settings_beside_wsgi(source: &Source<'_>, directory: &str) -> Option<String> {
    let mut modules = Vec::new();
    for path in source.children(&resolve(directory, "."), "") {
        let has_settings =
            source.has(&format!("{path}/settings.py")) || source.has(&format!("{path}/settings"));
        if has_settings && source.has(&format!("{path}/wsgi.py")) {
            modules.push(format!("{}.settings", path.rsplit('/').next()?));
        }
    }
    modules.retain(|module| is_dotted_name(module));
    if modules.len() == 1 { modules.pop() } else { None }
}

/// The modules from which code in `package` imports everything.
fn star_imports(code: &Code, package: &str) -> Vec<String> {
    let mut modules = Vec::new();
    for statement in &code.statements {
        let Some(name) = statement.text.strip_prefix("from ").and_then(|it| it.strip_suffix(" import *"))
        else {
            continue;
        };
        let module = match name.strip_prefix('.') {
            Some(relative) => format!("{package}.{relative}"),
            None => name.to_owned(),
        };
        if is_dotted_name(&module) {
            modules.push(module);
        }
    }
    modules
}
