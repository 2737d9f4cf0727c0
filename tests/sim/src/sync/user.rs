//! The user of a synced directory.
//!
//! Each write adds a line that is unique in the simulation. A line may disappear only after a user
//! has overwritten or removed a file that contained it.

use super::image::{Content, Image};
use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use std::collections::BTreeSet;
use std::fs::{self, File, Permissions};
use std::io::{self, Write};
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};

/// Few names, so that edits collide and files and directories replace each other.
const NAMES: [&str; 4] = ["a", "b", "c", "d"];
const DEPTH_MAX: usize = 3;
/// Some files have this much padding, so that they take several messages.
const PADDING: usize = 70_000;

/// The lines of all users.
#[derive(Default)]
pub struct Lines {
    written: BTreeSet<String>,
    destroyed: BTreeSet<String>,
}

impl Lines {
    /// The lines of some files.
    pub fn of<'a>(files: impl IntoIterator<Item = &'a Content>) -> BTreeSet<String> {
        let text = |content: &Content| match content {
            Content::File { data, .. } => String::from_utf8_lossy(data).into_owned(),
            _ => String::new(),
        };
        let text: String = files.into_iter().map(text).collect();
        text.split_whitespace().map(str::to_owned).collect()
    }

    /// The lines that no user has destroyed.
    pub fn live(&self) -> BTreeSet<String> {
        &self.written - &self.destroyed
    }

    /// All have the same length, so that many edits keep the size.
    fn next(&self) -> String {
        format!("v{:04}", self.written.len())
    }
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Edit {
    Overwrite,
    /// Overwrites a file and sets its modification time back.
    OverwriteInSecret,
    /// Writes a temporary file and renames it.
    Save,
    Append,
    /// Opens a file and keeps it open.
    Open,
    AppendToOpenFile,
    Remove,
    Rename,
    MakeDirectory,
    MakeSymlink,
    ChangeMode,
}

const EDITS: [(Edit, u32); 11] = [
    (Edit::Overwrite, 6),
    (Edit::OverwriteInSecret, 1),
    (Edit::Save, 4),
    (Edit::Append, 4),
    (Edit::Open, 2),
    (Edit::AppendToOpenFile, 3),
    (Edit::Remove, 3),
    (Edit::Rename, 5),
    (Edit::MakeDirectory, 3),
    (Edit::MakeSymlink, 1),
    (Edit::ChangeMode, 1),
];

pub struct User {
    tree: PathBuf,
    random: StdRng,
    open: Option<File>,
    /// The edits that remain.
    pub edits: usize,
}

impl User {
    pub fn new(tree: PathBuf, random: StdRng, edits: usize) -> User {
        User { tree, random, open: None, edits }
    }

    pub fn close_file(&mut self) {
        self.open = None;
    }

    /// Makes one edit and describes it. `None` if the chosen one is not possible now.
    pub fn edit(&mut self, lines: &mut Lines) -> io::Result<Option<String>> {
        let image = Image::of(&self.tree)?;
        let entries = image.synced();
        let (edit, _) = *EDITS.choose_weighted(&mut self.random, |edit| edit.1).expect("weights");
        let (path, other) = (self.choose_path(&image), self.choose_path(&image));
        let (at, found, line) = (self.tree.join(&path), entries.get(path.as_path()), lines.next());
        let is_file = matches!(found, Some(Content::File { .. }));
        let is_writable = is_file || found.is_none();
        let was_linked = self.is_open_file_linked()?;
        let (mut what, mut destroyed) = (line.clone(), None);
        match edit {
            Edit::Overwrite if is_writable => {
                fs::write(&at, self.text(&line))?;
                destroyed = Some(&path);
            }
            Edit::OverwriteInSecret if is_file => {
                let modified = at.metadata()?.modified()?;
                fs::write(&at, self.text(&line))?;
                File::open(&at)?.set_modified(modified)?;
                destroyed = Some(&path);
            }
            Edit::Save if is_writable => {
                fs::write(at.with_file_name("saving"), self.text(&line))?;
                fs::rename(at.with_file_name("saving"), &at)?;
                destroyed = Some(&path);
            }
            Edit::Append if is_writable => writeln!(append_to(&at)?, "{line}")?,
            Edit::AppendToOpenFile if self.open.is_some() => {
                self.open.iter_mut().try_for_each(|file| writeln!(file, "{line}"))?;
            }
            _ => match self.change_entry(edit, &path, found.copied(), &other)? {
                Some(description) => {
                    what = description;
                    destroyed = match edit {
                        Edit::Remove => Some(&path),
                        Edit::Rename => Some(&other),
                        _ => None,
                    };
                }
                None => return Ok(None),
            },
        }
        let is_destroyed = |path: &Path| destroyed.is_some_and(|top| path.starts_with(top));
        let gone = entries.iter().filter(|(path, _)| is_destroyed(path)).map(|(_, file)| *file);
        lines.destroyed.extend(Lines::of(gone));
        lines.written.extend((what == line).then_some(line));
        if was_linked && !self.is_open_file_linked()? {
            // The user has removed it, so later writes would be lost without any fault of sync.
            self.close_file();
        }
        self.edits -= 1;
        let path = if edit == Edit::AppendToOpenFile { Path::new("") } else { &path };
        Ok(Some(format!("{edit:?} {} {what}", path.display())))
    }

    /// The edits that write no data. Returns the rest of the description.
    fn change_entry(
        &mut self,
        edit: Edit,
        path: &Path,
        found: Option<&Content>,
        other: &Path,
    ) -> io::Result<Option<String>> {
        let at = self.tree.join(path);
        let set_mode = |mode| fs::set_permissions(&at, Permissions::from_mode(mode));
        match (edit, found) {
            (Edit::Open, Some(Content::File { .. })) => self.open = Some(append_to(&at)?),
            (Edit::Remove, Some(Content::Directory { .. })) => fs::remove_dir_all(&at)?,
            (Edit::Remove, Some(_)) => fs::remove_file(&at)?,
            (Edit::Rename, Some(_)) if path != other => {
                let renamed = fs::rename(&at, self.tree.join(other)).ok();
                return Ok(renamed.map(|()| format!("to {}", other.display())));
            }
            (Edit::MakeDirectory, None) => fs::create_dir(&at)?,
            (Edit::MakeSymlink, None) => std::os::unix::fs::symlink(other, &at)?,
            (Edit::ChangeMode, Some(Content::File { mode, .. } | Content::Directory { mode })) => {
                set_mode(mode ^ 0o044)?;
            }
            _ => return Ok(None),
        }
        Ok(Some(String::new()))
    }

    fn is_open_file_linked(&self) -> io::Result<bool> {
        self.open.as_ref().map_or(Ok(false), |file| Ok(file.metadata()?.nlink() > 0))
    }

    /// Mostly a usual name in an existing directory; sometimes any entry, such as a conflict copy.
    fn choose_path(&mut self, image: &Image) -> PathBuf {
        let entries: Vec<_> = image.synced().into_iter().collect();
        if let Some((path, _)) = entries.choose(&mut self.random)
            && self.random.random_bool(0.3)
        {
            return path.to_path_buf();
        }
        let dirs = entries.iter().filter(|(path, content)| {
            matches!(content, Content::Directory { .. }) && path.iter().count() < DEPTH_MAX
        });
        let dirs: Vec<&Path> = dirs.map(|(path, _)| *path).chain([Path::new("")]).collect();
        let dir = dirs.choose(&mut self.random).expect("the top directory");
        dir.join(NAMES.choose(&mut self.random).expect("a name"))
    }

    fn text(&mut self, line: &str) -> String {
        let padding = if self.random.random_bool(0.05) { PADDING } else { 0 };
        format!("{}{line}\n", " ".repeat(padding))
    }
}

fn append_to(at: &Path) -> io::Result<File> {
    File::options().create(true).append(true).open(at)
}
