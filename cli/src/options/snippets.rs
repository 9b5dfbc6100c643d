//! Option `--lines`: a directory with the admin's config snippets for nginx and PHP.

use std::path::{Path, PathBuf};

use baton_api::exit::CommandError;
use baton_base::secret::Secret;
use baton_files::text_file;
use baton_traffic::site::snippets::{ConfigSnippets, SNIPPET_FILES_MAX, SNIPPETS_BYTES_MAX};

/// Option for the own lines.
#[derive(Debug, Default, clap::Args)]
pub struct SnippetsOption {
    /// Directory with your own lines of configuration and the files that they name, or none:
    /// domain/*.conf for nginx in front of the group, site/*.conf for the nginx of a site, and
    /// php.conf for PHP-FPM. They replace the earlier ones.
    #[arg(long, value_name = "DIRECTORY")]
    lines: Option<PathBuf>,
}

impl SnippetsOption {
    pub fn is_given(&self) -> bool {
        self.lines.is_some()
    }

    /// Reads the snippets; `None` if the option is absent.
    pub fn read(&self) -> Result<Option<ConfigSnippets>, CommandError> {
        let read = |directory: &Path| {
            let mut snippets = ConfigSnippets::default();
            if directory.as_os_str().eq_ignore_ascii_case("none") {
                return Ok(snippets);
            }
            read_directory(&mut snippets, directory, "")?;
            if snippets.0.is_empty() {
                return Err(format!(
                    "{} has no files. To remove your own lines: --lines none",
                    directory.display()
                ));
            }
            Ok(snippets)
        };
        self.lines
            .as_deref()
            .map(read)
            .transpose()
            .map_err(|reason| CommandError::refused(format!("--lines: {reason}")))
    }
}

fn read_directory(
    snippets: &mut ConfigSnippets,
    directory: &Path,
    prefix: &str,
) -> Result<(), String> {
    let read_error = |path: &Path, error: std::io::Error| format!("{}: {error}", path.display());
    for entry in directory.read_dir().map_err(|error| read_error(directory, error))? {
        let file = entry.map_err(|error| read_error(directory, error))?.path();
        let name = file.file_name().unwrap_or_default().to_string_lossy();
        let path = format!("{prefix}{name}");
        if matches!(path.as_str(), "domain" | "site") {
            read_directory(snippets, &file, &format!("{path}/"))?;
        } else if !is_ignored(&name) {
            // Insert a placeholder, to check the name before the file is read.
            snippets.0.insert(path.clone(), Secret::default());
            snippets.check()?;
            if !file.is_file() {
                return Err(format!(
                    "{} is no plain file. A group has up to {SNIPPET_FILES_MAX}, without further directories",
                    file.display()
                ));
            }
            let text = text_file::read(&file, SNIPPETS_BYTES_MAX as u64)
                .map_err(|error| read_error(&file, error))?;
            if text.contains(text_file::is_escaped_byte) {
                return Err(format!("{} is no text in UTF-8", file.display()));
            }
            snippets.0.insert(path, Secret(text.replace("\r\n", "\n")));
        }
    }
    snippets.check()
}

/// Returns whether a file is left over from an editor, a file manager or git, or is a README.
fn is_ignored(name: &str) -> bool {
    [".git", "._", ".#", ".DS_Store", "README", "Thumbs.db"]
        .iter()
        .any(|start| name.starts_with(start))
        || ["~", ".swp"].iter().any(|end| name.ends_with(end))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(files: &[(&str, &str)]) -> Result<String, String> {
        let directory = tempfile::tempdir().unwrap();
        std::fs::create_dir(directory.path().join("site")).unwrap();
        files
            .iter()
            .for_each(|(path, text)| std::fs::write(directory.path().join(path), text).unwrap());
        let option = SnippetsOption { lines: Some(directory.path().to_owned()) };
        option.read().map(|snippets| snippets.unwrap().hash()).map_err(|failed| failed.message)
    }

    #[test]
    fn bom_crlf_and_editor_files_are_ignored() {
        let saved =
            [("site/a.conf", "\u{feff}deny all;\r\n"), ("site/a.conf~", ""), (".DS_Store", "\0")];
        assert_eq!(read(&saved).unwrap(), read(&[("site/a.conf", "deny all;\n")]).unwrap());
    }

    #[test]
    fn misplaced_file_and_empty_directory_are_rejected() {
        assert!(read(&[("a.conf", "")]).unwrap_err().contains("has no place"));
        assert!(read(&[]).unwrap_err().contains("--lines none"));
    }
}
