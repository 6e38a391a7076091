//! Layers as plain directories. What overlayfs adds is tested with real containers.

use super::{
    adopted::{Adopted, Transfer},
    *,
};

const SQLITE: &str = "SQLite format 3\0 and its pages";

/// An image, the layer of an instance, and a volume.
struct Fixture(tempfile::TempDir);

impl Fixture {
    /// The instance has started with these files in its image, and is ready.
    fn ready(image: &[&str]) -> Self {
        let fixture = Self(tempfile::tempdir().expect("a directory"));
        for dir in ["image", "layer", "volume"] {
            fs::create_dir(fixture.at(dir)).expect("made");
        }
        for path in image {
            fixture.write_at(&format!("image{path}"), "of the image");
        }
        fixture.begin(Keep::Lasting);
        fixture.layer().mark_ready().expect("marked");
        fixture
    }

    fn at(&self, path: &str) -> PathBuf {
        self.0.path().join(path)
    }

    fn layer(&self) -> Layer {
        Layer::open(&self.at("layer")).expect("opened")
    }

    fn begin(&self, keep: Keep) {
        self.layer().begin_run(keep, &self.at("image"), &[]).expect("prepared");
    }

    fn write_at(&self, path: &str, text: &str) {
        fs::create_dir_all(self.at(path).parent().expect("a directory")).expect("made");
        fs::write(self.at(path), text).expect("written");
    }

    fn write(&self, path: &str, text: &str) {
        self.write_at(&format!("layer/{FILES}{path}"), text);
    }

    fn has(&self, path: &str) -> bool {
        self.at(&format!("layer/{FILES}{path}")).exists()
    }

    /// The paths of the data, with a slash after those of whole directories.
    fn found(&self) -> Vec<String> {
        let mut paths = Vec::new();
        for Finding { dir, files, .. } in self.layer().find_data(|| Folder::open(&self.at("image")).ok(), &[])
        {
            if files.is_empty() {
                paths.push(format!("{dir}/"));
            }
            paths.extend(files.iter().map(|name| format!("{dir}/{name}")));
        }
        paths
    }

    /// Fills the volume from the layer, and returns the names in it.
    fn adopt(&self, dir: &str, files: &[&str]) -> Vec<String> {
        let files = files.iter().map(ToString::to_string).collect();
        let adopted = Adopted { dir: dir.into(), files, shows_image: true };
        let [volume, image] = ["volume", "image"].map(|name| Folder::open(&self.at(name)).expect("opened"));
        let transfer = Transfer { adopted: &adopted, volume: &volume, image: &image, id_inside: &|id| id };
        transfer.collect(&self.layer()).expect("moved");

        let mut names: Vec<String> = volume
            .entries()
            .expect("listed")
            .map(|entry| entry.file_name().to_string_lossy().into_owned())
            .collect();
        names.sort();
        names
    }
}

#[test]
fn databases_and_uploads_are_found_wherever_they_are() {
    let cases: [(&str, &str, &str); 8] = [
        ("/app/db.sqlite", SQLITE, "/app/db.sqlite"),
        ("/app/notes", SQLITE, "/app/notes"),
        ("/app/instance/site.db", SQLITE, "/app/instance/"),
        ("/srv/pg/PG_VERSION", "18", "/srv/pg/"),
        ("/app/files/contract", "signed", "/app/files/"),
        ("/app/public/uploads/2027/01/a.bin", "bytes", "/app/public/uploads/"),
        ("/app/public/a1b2", "%PDF-1.7 and more", "/app/public/"),
        ("/x7/9f86d081", "bytes", "/x7/"),
    ];
    for (path, content, expected) in cases {
        let fixture = Fixture::ready(&["/app/main.py", "/app/public/style.css"]);
        fixture.write(path, content);
        assert_eq!(fixture.found(), [expected], "{path}");
    }
}

#[test]
fn file_renamed_over_its_link_is_mirrored_and_not_found_again() {
    let fixture = Fixture::ready(&["/app/main.js"]);
    fixture.write("/app/db.json", "[1]");
    let adopted = Adopted { dir: "/app".into(), files: ["db.json".to_owned()].into(), shows_image: true };
    let [volume, image] = ["volume", "image"].map(|name| Folder::open(&fixture.at(name)).expect("opened"));

    let transfer = Transfer { adopted: &adopted, volume: &volume, image: &image, id_inside: &|id| id };
    transfer.mirror(&fixture.layer()).expect("copied");
    assert_eq!(fs::read_to_string(fixture.at("volume/db.json")).expect("read"), "[1]");
    assert_eq!(fixture.found(), ["/app/db.json"]);
    assert_eq!(fixture.layer().find_data(|| Some(image), &adopted.paths()), []);
}

#[test]
fn caches_logs_and_code_are_no_data() {
    let fixture = Fixture::ready(&["/app/main.py", "/etc/nginx/nginx.conf"]);
    for path in [
        "/app/.next/cache/images/a.webp",
        "/app/__pycache__/main.pyc",
        "/app/storage/framework/views/a.php",
        "/app/storage/logs/laravel.log",
        "/app/tmp/pids/server.pid",
        "/app/var/cache/prod/a.png",
        "/etc/nginx/generated.png",
        "/root/.npm/_cacache/a.zip",
        "/tmp/upload.pdf",
        "/var/log/app/out",
    ] {
        fixture.write(path, "bytes");
    }
    fixture.write("/app/cache.sqlite", SQLITE);
    assert_eq!(fixture.found(), [""; 0]);
}

#[test]
fn what_a_start_makes_is_no_upload() {
    let fixture = Fixture::ready(&["/app/main.py"]);
    fs::remove_file(fixture.at("layer").join(FIRST_READY)).expect("it is not ready yet");
    fixture.write("/app/staticfiles/logo.png", "collected");
    fixture.write("/app/db.sqlite", SQLITE);
    assert_eq!(fixture.found(), ["/app/db.sqlite"]);
}

#[test]
fn only_sleep_keeps_temporary_files() {
    let fixture = Fixture::ready(&[]);
    for path in ["/tmp/a", "/run/b", "/app/c"] {
        fixture.write(path, "bytes");
    }
    fixture.begin(Keep::Everything);
    assert!(fixture.has("/tmp/a") && fixture.has("/run/b"));
    fixture.begin(Keep::Lasting);
    assert!(!fixture.has("/tmp/a") && !fixture.has("/run/b") && fixture.has("/app/c"));
}

#[test]
fn reset_keeps_the_data_and_sets_the_rest_aside() {
    let fixture = Fixture::ready(&["/app/main.py"]);
    fixture.write("/app/db.sqlite", SQLITE);
    fixture.write("/app/db.sqlite-wal", "commits");
    fixture.write("/app/server.pid", "1");
    fixture.begin(Keep::Data);

    assert!(
        fixture.has("/app/db.sqlite") && fixture.has("/app/db.sqlite-wal") && !fixture.has("/app/server.pid")
    );
    let before = fixture.layer().list(Version::BeforeReset, "/app".as_ref()).expect("listed");
    assert!(before.contains("server.pid"), "{before}");
}

#[test]
fn adopted_volume_gets_side_files_and_no_code() {
    let fixture = Fixture::ready(&["/app/main.py"]);
    for path in ["/app/db.sqlite", "/app/db.sqlite-wal", "/app/other"] {
        fixture.write(path, SQLITE);
    }
    assert_eq!(fixture.adopt("/app", &["db.sqlite"]), ["db.sqlite", "db.sqlite-wal"]);

    let fixture = Fixture::ready(&["/app/public/index.php"]);
    for path in ["/app/public/photo.jpg", "/app/public/compiled.php", "/app/public/cache/thumb.jpg"] {
        fixture.write(path, "bytes");
    }
    assert_eq!(fixture.adopt("/app/public", &[]), ["photo.jpg"]);
}

#[test]
fn links_of_an_app_lead_nowhere_on_the_host() {
    let fixture = Fixture::ready(&[]);
    fixture.write_at("host/uploads/secret.pdf", "of the host");
    for name in ["app", "tmp"] {
        std::os::unix::fs::symlink(fixture.at("host"), fixture.at("layer").join(FILES).join(name))
            .expect("a link");
    }

    assert_eq!(fixture.found(), [""; 0]);
    assert_eq!(fixture.adopt("/app/uploads", &[]), [""; 0]);
    assert!(fixture.layer().list(Version::Last, "/app/uploads".as_ref()).is_err());
    fixture.begin(Keep::Data);
    assert!(fixture.at("host/uploads/secret.pdf").exists());
}
