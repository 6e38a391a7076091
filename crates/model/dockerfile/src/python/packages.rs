//! What is known about popular packages: the versions of Python that they support, and what else they need.

use super::dependencies::Dependencies;
use crate::syntax::system_packages;

/// The minor version of Python in the first column of [`FIRST_RELEASES`].
const FIRST_COLUMN_MINOR: u32 = 9;

/// The first release of each package that suits Python 3.9, 3.10 and so on up to 3.14.
///
/// For a compiled package, that is the first release with wheels for Linux. For another, it is the first that is not
/// known to fail there. The numbers follow the release notes of the packages, and those for wheels were compared with
/// PyPI in January 2027. A number that is too high only leads to an older Python. One that is too low leads to a build
/// from source.
const FIRST_RELEASES: [(&str, &str); 31] = [
    ("aiohttp", "3.7 3.8 3.8.3 3.9 3.10.5 3.13"),
    ("altair", "4 4 4.2 5.1.2 5.5 6"),
    ("asyncpg", "0.22 0.24 0.27 0.29 0.30 0.31"),
    ("brotli", "1.0.9 1.0.9 1.0.9 1.1 1.1 1.2"),
    ("celery", "4.3 5.2 5.3 5.3.5 5.5 5.6"),
    ("cffi", "1.14.3 1.15 1.15.1 1.16 1.17 2"),
    ("django", "2.2.17 3.2.9 4.1.3 4.2.8 5.1.3 5.2.8"),
    ("flask", "1 1.1 1.1 2 2 3"),
    ("gevent", "20.12 21.12 22.10 23.9 24.10 25.9"),
    ("greenlet", "0.4.17 1.1 1.1.3 3 3.1 3.2.4"),
    ("grpcio", "1.34 1.41 1.49.1 1.59 1.66.2 1.75.1"),
    ("httptools", "0.1.2 0.3 0.5 0.6.1 0.6.2 0.7"),
    ("lxml", "4.6 4.6.4 4.9.2 4.9.3 5.3 6.0.1"),
    ("matplotlib", "3.3.3 3.5 3.6 3.7.3 3.9.2 3.10.5"),
    ("multidict", "5 5.2 6.0.3 6.0.5 6.1 6.7"),
    ("numpy", "1.19.3 1.21.2 1.23.2 1.26 2.1 2.3.2"),
    ("orjson", "3.4.1 3.6.4 3.8.1 3.9.9 3.10.7 3.11.1"),
    ("pandas", "1.1.3 1.3.4 1.5.1 2.1.1 2.2.3 2.3.3"),
    ("pillow", "8 8.3.2 9.3 10.1 10.4 11.3"),
    ("psycopg", "3 3.0.1 3.1.4 3.1.12 3.2.3 3.2.10"),
    ("psycopg-binary", "3 3.0.1 3.1.4 3.1.12 3.2.3 3.2.10"),
    ("psycopg2", "2.8 2.8 2.9.5 2.9.9 2.9.10 2.9.11"),
    ("psycopg2-binary", "2.8.6 2.9.2 2.9.5 2.9.9 2.9.10 2.9.11"),
    ("pydantic", "1.7 1.9 1.10 2.4 2.8 2.12"),
    ("pydantic-core", "0 0 0 2.10 2.20 2.41"),
    ("pyyaml", "5.4 6 6 6.0.1 6.0.2 6.0.3"),
    ("scikit-learn", "0.24 1.0.2 1.1.3 1.3.1 1.5.2 1.7.2"),
    ("scipy", "1.5.4 1.7.2 1.9.3 1.11.2 1.14.1 1.16.1"),
    ("sqlalchemy", "1.3 1.3 1.3 1.4 2.0.31 2.0.41"),
    ("streamlit", "0.80 1.3 1.16 1.29 1.41 1.52"),
    ("uvloop", "0.15 0.16 0.17 0.18 0.21 0.22"),
];

/// The releases from which a package needs a newer Python.
const MINIMUMS: [Minimum; 5] = [
    Minimum { package: "django", since: "5", minor: 10 },
    Minimum { package: "django", since: "6", minor: 12 },
    Minimum { package: "numpy", since: "2.1", minor: 10 },
    Minimum { package: "numpy", since: "2.3", minor: 11 },
    Minimum { package: "pandas", since: "3", minor: 11 },
];

struct Minimum {
    package: &'static str,
    since: &'static str,
    minor: u32,
}

/// setuptools has dropped `pkg_resources`, and Python's environments have dropped setuptools.
const PKG_RESOURCES: &str = "setuptools<81";

/// Old releases that fail with the newest release of a package whose version they do not limit.
const COMPANIONS: [Companion; 15] = [
    Companion { package: "apscheduler", below: "3.10.2", needs: PKG_RESOURCES },
    Companion { package: "celery", below: "5.3", needs: PKG_RESOURCES },
    Companion { package: "coreapi", below: "3", needs: PKG_RESOURCES },
    Companion { package: "django-widget-tweaks", below: "1.5", needs: PKG_RESOURCES },
    Companion { package: "djangorestframework-simplejwt", below: "5.3.1", needs: PKG_RESOURCES },
    Companion { package: "drf-yasg", below: "1.21.7", needs: PKG_RESOURCES },
    Companion { package: "gunicorn", below: "21", needs: PKG_RESOURCES },
    Companion { package: "flask", below: "2", needs: "itsdangerous<2" },
    Companion { package: "flask", below: "2", needs: "jinja2<3" },
    Companion { package: "flask", below: "2", needs: "markupsafe<2.1" },
    Companion { package: "flask", below: "2", needs: "werkzeug<2" },
    Companion { package: "flask", below: "2.3", needs: "werkzeug<3" },
    Companion { package: "flask-sqlalchemy", below: "3", needs: "sqlalchemy<2" },
    Companion { package: "pandas", below: "2.2.2", needs: "numpy<2" },
    Companion { package: "streamlit", below: "1.22", needs: "altair<5" },
];

struct Companion {
    package: &'static str,
    below: &'static str,
    /// The requirement that makes such a release work.
    needs: &'static str,
}

const COMPILER: &str = "gcc g++ make libc6-dev";
/// Version 14 of GCC has made errors of these warnings, which old releases of packages cause. The variable replaces the
/// options of Python itself, so it also asks for optimisation.
const COMPILER_OPTIONS: &str = "ARG CFLAGS=\"-O2 -Wno-error=incompatible-pointer-types -Wno-error=int-conversion \
                                -Wno-error=implicit-function-declaration\"\n";

/// The packages that have no wheels, or that load a library or run a program, with what they need from Debian.
const ALWAYS_NEEDED: [(&str, &str); 13] = [
    ("psycopg2 psycopg-c django-heroku", "gcc libc6-dev libpq-dev"),
    ("mysqlclient", "gcc libc6-dev libmariadb-dev pkg-config"),
    ("psycopg", "libpq5"),
    ("uwsgi", "gcc libc6-dev"),
    ("python-ldap django-auth-ldap", "gcc libc6-dev libldap-dev libsasl2-dev"),
    ("pycairo", "gcc libc6-dev libcairo2-dev pkg-config"),
    ("cairosvg cairocffi", "libcairo2"),
    ("weasyprint", "libpango-1.0-0 libpangoft2-1.0-0 libharfbuzz-subset0"),
    ("python-magic", "libmagic1"),
    ("opencv-python", "libgl1 libglib2.0-0"),
    ("pdf2image", "poppler-utils"),
    ("pytesseract", "tesseract-ocr"),
    ("pydub ffmpeg-python", "ffmpeg"),
];

/// The headers that a package needs if it is built from source.
const NEEDED_FROM_SOURCE: [(&str, &str); 5] = [
    ("psycopg2-binary", "libpq-dev"),
    ("pillow", "libjpeg-dev zlib1g-dev libfreetype-dev"),
    ("lxml", "libxml2-dev libxslt1-dev zlib1g-dev"),
    ("cffi", "libffi-dev"),
    ("pycurl", "libcurl4-openssl-dev libssl-dev"),
];

/// The packages whose allowed versions are too old for Python 3.`minor`.
pub(super) fn too_old_for(dependencies: &Dependencies, minor: u32) -> Vec<String> {
    let mut names = Vec::new();
    for (name, minors) in &dependencies.wheels {
        if minors.last().is_some_and(|newest| *newest < minor) {
            names.push(name.clone());
        }
    }

    let Some(column) = minor.checked_sub(FIRST_COLUMN_MINOR) else { return names };
    for (name, releases) in FIRST_RELEASES {
        // The wheels in a lock file are better evidence than the table.
        if !dependencies.wheels.contains_key(name)
            && let Some(first) = releases.split(' ').take(column as usize + 1).last()
            && dependencies.is_older(name, first)
        {
            names.push(name.to_owned());
        }
    }
    names
}

/// The oldest minor version of Python that the pinned releases support.
pub(super) fn minimum_minor(dependencies: &Dependencies) -> u32 {
    let mut minimum = 0;
    for Minimum { package, since, minor } in MINIMUMS {
        if dependencies.is_pinned_since(package, since) {
            minimum = minimum.max(minor);
        }
    }
    for minors in dependencies.wheels.values() {
        minimum = minimum.max(minors.first().copied().unwrap_or(0));
    }
    minimum
}

/// The requirements that old releases need, and that the project leaves open.
pub(super) fn companions(dependencies: &Dependencies) -> Vec<&'static str> {
    let mut requirements = Vec::new();
    for Companion { package, below, needs } in COMPANIONS {
        let companion = needs.split('<').next().unwrap_or(needs);
        if dependencies.is_older(package, below)
            && !dependencies.has_limit(companion)
            && !requirements.contains(&needs)
        {
            requirements.push(needs);
        }
    }
    requirements
}

/// Whether the installation may have to compile a package that usually has wheels.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Wheels {
    Expected,
    MayBeMissing,
}

/// The instructions that install what the dependencies need from Debian, and `tools`. They are empty if there is nothing.
pub(super) fn debian_instruction(dependencies: &Dependencies, wheels: Wheels, tools: &[&str]) -> String {
    let mut rows = Vec::from(ALWAYS_NEEDED);

    let mut needed: Vec<&str> = tools.to_vec();

    // pycurl has had wheels only since this release.
    if wheels == Wheels::MayBeMissing || dependencies.is_older("pycurl", "7.45.3") {
        needed.push(COMPILER);
        rows.extend(NEEDED_FROM_SOURCE);
    }
    for (names, packages) in rows {
        if names.split(' ').any(|name| dependencies.has(name)) {
            needed.push(packages);
        }
    }

    let mut packages: Vec<&str> = needed.iter().flat_map(|packages| packages.split(' ')).collect();
    packages.sort_unstable();
    packages.dedup();
    let mut instructions = system_packages(&[("", &packages.join(" "))], |_| !packages.is_empty());
    if wheels == Wheels::MayBeMissing {
        instructions += COMPILER_OPTIONS;
    }
    instructions
}
