//! The log destination: stderr, or a file that can be reopened at run time.

use crate::Format;
use crate::repeats::Repeats;
use std::fs::File;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Instant;
use tracing::{Level, Metadata};
use tracing_subscriber::EnvFilter;
use tracing_subscriber::fmt::MakeWriter;

/// A log file of this size is rotated when it is opened. One old file is kept.
const ROTATE_BYTES: u64 = 16 << 20;

/// The process-wide sink.
static SINK: OnceLock<Sink> = OnceLock::new();

struct Sink {
    path: Option<PathBuf>,
    format: Format,
    state: Mutex<State>,
}

struct State {
    /// None: stderr.
    file: Option<File>,
    repeats: Repeats,
}

/// Starts logging to stderr, or appending to `path`, which is created if missing. Only the first
/// call has an effect.
///
/// Fails if the file cannot be opened.
pub fn start(filter: EnvFilter, path: Option<&Path>) -> io::Result<()> {
    start_as(Format::Text, filter, path)
}

/// Like [`start`], in the given format.
pub fn start_as(format: Format, filter: EnvFilter, path: Option<&Path>) -> io::Result<()> {
    let file = path.map(open).transpose()?;
    let state = Mutex::new(State { file, repeats: Repeats::new(format) });
    let sink = SINK.get_or_init(|| Sink { path: path.map(Path::to_owned), format, state });
    let builder =
        tracing_subscriber::fmt().with_env_filter(filter).with_ansi(false).with_writer(sink);
    // Fails only if a subscriber is already installed.
    let _ = match sink.format {
        Format::Text => builder.try_init(),
        Format::Json => builder.json().try_init(),
    };
    Ok(())
}

/// Whether errors are logged to stderr as JSON, where a program must not print plain text.
pub fn is_json_on_stderr() -> bool {
    SINK.get().is_some_and(|sink| sink.format == Format::Json && sink.path.is_none())
        && tracing::enabled!(Level::ERROR)
}

/// Reopens the log file after external rotation. On failure, logging continues to the old file.
pub fn reopen() {
    let Some(sink) = SINK.get() else { return };
    let Some(path) = &sink.path else { return };
    match open(path) {
        Ok(file) => {
            sink.state().file = Some(file);
            tracing::info!("reopened the log file");
        }
        Err(error) => tracing::error!(path = %path.display(), %error, "cannot reopen the log file"),
    }
}

fn open(path: &Path) -> io::Result<File> {
    if let Some(dir) = path.parent() {
        std::fs::create_dir_all(dir)?;
    }
    if std::fs::metadata(path).is_ok_and(|meta| meta.is_file() && meta.len() >= ROTATE_BYTES) {
        let mut aside = path.as_os_str().to_owned();
        aside.push(".1");
        // Opening it corrects its mode.
        let _ = dfs_private::open_log(path);
        std::fs::rename(path, aside)?;
    }
    dfs_private::open_log(path)
}

impl Sink {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The writer for one log line.
struct Line {
    sink: &'static Sink,
    level: Level,
}

impl MakeWriter<'_> for &'static Sink {
    type Writer = Line;

    fn make_writer(&self) -> Line {
        Line { sink: self, level: Level::INFO }
    }

    fn make_writer_for(&self, about: &Metadata<'_>) -> Line {
        Line { sink: self, level: *about.level() }
    }
}

impl Write for Line {
    /// Each call receives a whole line.
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let text = self.sink.format.escape(line);
        let state = &mut *self.sink.state();
        let lines = state.repeats.filter(Instant::now(), self.level <= Level::WARN, &text);
        match &mut state.file {
            Some(file) => file.write_all(lines.as_bytes())?,
            None => io::stderr().write_all(lines.as_bytes())?,
        }
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn log_file_is_created_and_rotated_when_large() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("log/dfs.log");
        open(&path).unwrap().set_len(ROTATE_BYTES).unwrap();
        assert_eq!(open(&path).unwrap().metadata().unwrap().len(), 0);
        let aside = dir.path().join("log/dfs.log.1");
        assert_eq!(std::fs::metadata(aside).unwrap().len(), ROTATE_BYTES);
    }

    #[test]
    fn log_file_has_one_line_per_event_and_is_recreated_on_reopen() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("log");
        start(crate::filter("info", &["dfs_logs"]).unwrap(), Some(&path)).unwrap();
        tracing::info!(name = %"a\nERROR \u{1b}[31m\u{202e}", "one\r");
        std::fs::rename(&path, dir.path().join("moved")).unwrap();
        tracing::info!("two");
        reopen();
        (0..3).for_each(|_| tracing::warn!("three"));
        let read = |name: &str| std::fs::read_to_string(dir.path().join(name)).unwrap();
        assert!(read("moved").contains("one") && read("moved").contains("two"));
        assert!(read("moved").contains(r"one\r name=a\nERROR \033[31m\342\200\256"));
        assert_eq!(read("moved").lines().count(), 2);
        assert!(!read("log").contains("two"));
        assert_eq!(read("log").matches("three").count(), 1);
    }
}
