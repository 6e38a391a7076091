//! The Python code that adds what production needs to the settings of a Django project. It has no single quotes.

use crate::syntax::write_file;

/// The directory of the volume for SQLite.
pub(super) const DATA_DIRECTORY: &str = "/var/lib/django";

/// What every project gets. The edge passes on only the host names of the app's routes, sets `X-Forwarded-Proto`, and
/// redirects to HTTPS where a route has it.
const PRODUCTION: &str = r#"import os
DEBUG = os.environ.get("DJANGO_DEBUG", "").lower() in ("1", "true")
ALLOWED_HOSTS = [*globals().get("ALLOWED_HOSTS", []), *os.environ.get("ALLOWED_HOSTS", "*").split(",")]
SECURE_PROXY_SSL_HEADER = globals().get("SECURE_PROXY_SSL_HEADER") or ("HTTP_X_FORWARDED_PROTO", "https")
SECURE_SSL_REDIRECT = False
if "SECRET_KEY" in os.environ:
    SECRET_KEY = os.environ["SECRET_KEY"]
if "LOGGING" not in globals():
    LOGGING = {"version": 1, "disable_existing_loggers": False, "root": {"handlers": ["stderr"]},
               "handlers": {"stderr": {"class": "logging.StreamHandler"}}}
STATIC_ROOT = globals().get("STATIC_ROOT") or "/opt/python/static"
if not os.path.abspath(STATIC_ROOT).startswith("/app/") and not os.access(STATIC_ROOT, os.W_OK):
    STATIC_ROOT = "/opt/python/static"
if globals().get("STATIC_URL") and "whitenoise" not in str(globals().get("MIDDLEWARE")):
    MIDDLEWARE = ["whitenoise.middleware.WhiteNoiseMiddleware", *globals().get("MIDDLEWARE", [])]
    WHITENOISE_USE_FINDERS = True"#;

/// WhiteNoise serves only the files that exist when it starts, and so none that are compressed during a request.
pub(super) const WITHOUT_COMPRESSION: &str = r#"if not globals().get("COMPRESS_OFFLINE"):
    COMPRESS_ENABLED = False"#;

/// Moves each SQLite file from the image to the volume. A file that is in another volume stays there.
pub(super) const SQLITE_IN_VOLUME: &str = r#"for _database in globals().get("DATABASES", {}).values():
    _file = str(_database.get("NAME", ""))
    if "sqlite" not in _database.get("ENGINE", "") or ":" in _file or not os.path.ismount("/var/lib/django"):
        continue
    _folder = os.path.dirname(os.path.abspath(_file))
    while not os.path.ismount(_folder):
        _folder = os.path.dirname(_folder)
    if _folder == "/":
        _database["NAME"] = "/var/lib/django/" + os.path.basename(_file)
        if os.path.isfile(_file) and not os.path.exists(_database["NAME"]):
            import shutil
            os.rename(shutil.copyfile(_file, _database["NAME"] + ".new"), _database["NAME"])"#;

/// Moves the uploads from the image to the volume. The project's own files there, such as a default picture, follow once.
pub(super) const MEDIA_IN_VOLUME: &str = r#"_media = os.path.abspath(globals().get("MEDIA_ROOT") or "/")
_folder = _media
while not os.path.ismount(_folder):
    _folder = os.path.dirname(_folder)
if _media not in ("/", "/app") and _folder == "/" and os.path.ismount("/var/lib/django"):
    MEDIA_ROOT = type(MEDIA_ROOT)("/var/lib/django/media")
    if os.path.isdir(_media) and not os.path.exists(MEDIA_ROOT):
        import subprocess
        subprocess.call(["cp", "-rnT", _media, str(MEDIA_ROOT)])"#;

/// Django's `static` serves uploads only while `DEBUG` is on, so the URLs in [`MEDIA_URLS`] take its place.
pub(super) const SERVE_MEDIA: &str = r#"if ROOT_URLCONF != "holdfast_media":
    PROJECT_URLCONF, ROOT_URLCONF = ROOT_URLCONF, "holdfast_media""#;

/// The module `holdfast_media`. The project's own URLs come first and its middleware applies, so that both can still demand
/// a login. The sandbox keeps the scripts of an uploaded page away from the app's cookies.
pub(super) const MEDIA_URLS: &str = r#"import importlib, re
from django.conf import settings
from django.urls import re_path
from django.views.static import serve
project = importlib.import_module(settings.PROJECT_URLCONF)
globals().update((name, value) for name, value in vars(project).items() if name.startswith("handler"))
def upload(request, path):
    response = serve(request, path, document_root=settings.MEDIA_ROOT)
    response["X-Content-Type-Options"] = "nosniff"
    if response.get("Content-Type") != "application/pdf":
        response["Content-Security-Policy"] = "sandbox"
    return response
urlpatterns = list(project.urlpatterns)
prefix = settings.MEDIA_URL.lstrip("/")
if prefix and str(settings.MEDIA_ROOT).rstrip("/") not in ("", ".", "/app"):
    urlpatterns.append(re_path("^" + re.escape(prefix) + "(?P<path>.+)$", upload))"#;

/// Some settings read the URL only on their former platform, and would otherwise write to a file that is lost, or to the
/// server on their author's machine. Others demand TLS, which a database beside the app does not offer. The name of such a
/// host has no dot.
const POSTGRES: &str = r#"from urllib.parse import unquote as _unquote, urlsplit as _urlsplit
DATABASES = globals().get("DATABASES") or {"default": {}}
_url = _urlsplit(os.environ.get("VARIABLE", ""))
if _url.scheme.startswith("postgres") and "sqlite" in DATABASES["default"].get("ENGINE", "sqlite"):
    DATABASES["default"] = {"ENGINE": "django.db.backends.postgresql"}
_host = str(DATABASES["default"].get("HOST") or "")
if _url.scheme.startswith("postgres") and _url.hostname and ("." not in _host or _host == "127.0.0.1"):
    DATABASES["default"].update(NAME=_unquote(_url.path[1:]), HOST=_url.hostname, PORT=_url.port or "",
                                USER=_unquote(_url.username or ""), PASSWORD=_unquote(_url.password or ""))
if _url.hostname and "." not in _url.hostname and ":" not in _url.hostname and "sslmode" not in _url.query:
    if DATABASES["default"].get("OPTIONS", {}).get("sslmode") == "require":
        DATABASES["default"]["OPTIONS"]["sslmode"] = "prefer""#;

/// A variable, an option or `wsgi.py` can name another module of settings. This hook, which Python loads when it
/// starts, runs the additions at the end of that module. The first line of the additions is their import.
pub(super) const HOOK: &str = r#"import os, sys
from importlib.machinery import PathFinder, SourceFileLoader
class SettingsLoader(SourceFileLoader):
    def exec_module(self, module):
        super().exec_module(module)
        with open("/opt/python/holdfast_settings.py") as additions:
            additions.readline()
            exec(additions.read(), vars(module))
class SettingsFinder:
    def find_spec(self, name, path=None, target=None):
        if name == "holdfast_settings" or name != os.environ.get("DJANGO_SETTINGS_MODULE"):
            return None
        spec = PathFinder.find_spec(name, path)
        if spec and spec.origin:
            spec.loader = SettingsLoader(name, spec.origin)
        return spec
sys.meta_path.insert(0, SettingsFinder())"#;

/// Settings for Gunicorn that migrate before it listens. Unlike `manage.py migrate`, they load Django no second time.
pub(super) const MIGRATE_AT_START: &str = r#"preload_app = True
def on_starting(server):
    from django.core.management import call_command
    from django.db import connections
    call_command("migrate", interactive=False)
    connections.close_all()"#;

/// The addition that makes the URL in `variable` win over SQLite.
pub(super) fn postgres_addition(variable: &str) -> String {
    POSTGRES.replace("VARIABLE", variable)
}

/// The instruction that writes the module `holdfast_settings`, which extends `module`.
pub(super) fn settings_instruction(module: &str, additions: &[String]) -> String {
    let text = format!("from {module} import *\n{PRODUCTION}\n{}", additions.join("\n"));
    let write = write_file("/opt/python/holdfast_settings.py", &text);
    format!("# These settings add what production needs to those of the project.\n{write}")
}

/// Makes that instruction also write the module `name`. Buildah spends time on each instruction, even from its cache.
pub(super) fn with_module(instruction: &str, name: &str, text: &str) -> String {
    let write = write_file(&format!("/opt/python/{name}.py"), text);
    format!("{} \\\n    && {}", instruction.trim_end(), write.trim_start_matches("RUN "))
}
