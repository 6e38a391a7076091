//! Finds the folder into which an app in Python or JavaScript saves uploads, and the other files that it writes.

use crate::{
    code_files::File,
    folder::resolve,
    generated::Needs,
    source::{Source, lines},
    syntax::is_word,
};

/// The name of the volume.
const VOLUME: &str = "uploads";
/// The usual names of the folder.
const FOLDER_NAMES: [&str; 4] = ["uploads", "upload", "uploaded_files", "uploaded"];
/// The texts of a line that says where uploads go, in lower case.
const SETTINGS: [&str; 8] = [
    "upload_folder",
    "upload_dir",
    "upload_path",
    "uploaddir",
    "uploadpath",
    "uploadsdir",
    "dest",
    "cb(null",
];
/// The endings of the files in which small apps keep their data.
const DATA_ENDINGS: [&str; 4] = [".json", ".csv", ".txt", ".pkl"];
/// The texts by which a path begins at the directory of its own file.
const OWN_DIRECTORY_SIGNS: [&str; 3] = ["__dirname", "__file__", "root_path"];

/// Gives the app a volume for its uploads. `app_directory` is the app's path in the image.
pub(crate) fn keep_uploads(source: &Source<'_>, files: &[File], app_directory: &str, needs: &mut Needs) {
    let mut folders =
        files.iter().flat_map(|file| lines(&file.text).filter_map(|line| folder_in_line(&file.path, line)));
    let Some(folder) = folders.next() else { return };

    // A volume would hide later changes of code. A path whose beginning is unknown counts if the project has its place.
    let has_code = files.iter().any(|file| file.path.starts_with(&format!("{}/", folder.path)));
    if !has_code && (folder.is_certain || source.has(&folder.path)) {
        needs.volumes.entry(VOLUME.into()).or_insert(resolve(app_directory, &folder.path));
    }
}

/// Warns of the first file in the app's folder that the code writes by its name, unless a volume has that file.
pub(crate) fn note_written_file(files: &[File], needs: &Needs, notes: &mut Vec<String>) {
    // A file of configuration runs in the build.
    let running_files = files.iter().filter(|file| !file.path.contains(".config."));
    for line in running_files.flat_map(|file| lines(&file.text)) {
        let Some(path) = written_path(line) else { continue };
        let directory = format!("/{}", resolve(&path, ".."));
        if !needs.volumes.values().any(|volume| volume.ends_with(&directory)) {
            notes.push(format!(
                "the app writes {path}, which each deploy resets; keep it in a folder of its own, run `holdfast init`, and add \
                 a volume for that folder to holdfast.toml"
            ));
            return;
        }
    }
}

/// The path in `open("a.json", "w")` or `writeFileSync("a.json", …)`.
fn written_path(line: &str) -> Option<String> {
    let pieces: Vec<&str> = line.split(['"', '\'']).collect();
    let call = pieces.first()?;
    let path = resolve("", pieces.get(1)?);

    let is_written = if call.ends_with("open(") {
        pieces.get(3).is_some_and(|mode| ["w", "a", "wb", "w+"].contains(mode))
    } else {
        call.ends_with("writeFileSync(") || call.ends_with("writeFile(")
    };
    let is_data = DATA_ENDINGS.iter().any(|ending| path.ends_with(ending));
    if is_written && is_data && is_word(&path) && !path.starts_with('/') { Some(path) } else { None }
}

struct UploadFolder {
    /// Its path relative to the app.
    path: String,
    /// Whether the code shows where that path begins.
    is_certain: bool,
}

fn folder_in_line(file_path: &str, line: &str) -> Option<UploadFolder> {
    let lowercase = line.to_ascii_lowercase();
    if !SETTINGS.iter().any(|setting| lowercase.contains(setting)) {
        return None;
    }

    // The strings after the setting are the parts of the path. The name of a variable or a key is none.
    let strings = line.split(['"', '\'', '`']).skip(1).step_by(2);
    let parts: Vec<&str> =
        strings.filter(|text| text.chars().any(|char| !char.is_ascii_uppercase() && char != '_')).collect();
    let path = resolve("", &parts.join("/"));
    if !FOLDER_NAMES.contains(&path.rsplit('/').next()?) {
        return None;
    }

    // TypeScript runs from another directory than that of its source.
    let is_beside_file = OWN_DIRECTORY_SIGNS.iter().any(|sign| line.contains(sign));
    let is_joined = line.contains("join(") || line.contains(" / ") || line.contains('+');
    let has_other_start =
        is_joined && !line.contains("join('") && !line.contains("join(\"") && !line.contains("cwd()");
    let (path, is_certain) = if is_beside_file {
        let is_nested = line.matches("dirname").count() > 1 || line.contains("parent.parent");
        (
            resolve(&resolve(file_path, ".."), path.trim_start_matches('/')),
            !file_path.ends_with(".ts") && !is_nested,
        )
    } else {
        (path, !has_other_start)
    };

    let is_inside = is_word(&path) && !path.starts_with('/') && !path.starts_with("..");
    if is_inside { Some(UploadFolder { path, is_certain }) } else { None }
}
