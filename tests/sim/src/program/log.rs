//! A file that all programs append to.

use super::{Program, name};
use dfs_client::vfs::OpenFlags;
use dfs_core::Code;

/// It is only appended to, and never renamed.
const LOG: &str = "log";
/// Digits in the number of a line.
const DIGITS: usize = 16;

impl Program {
    pub(super) async fn append(&mut self) {
        let line = self.history.append();
        let from = self.begin(format!("append {line}"));
        let flags = OpenFlags { write: true, append: true, ..OpenFlags::default() };
        let appended = match self.kernel.create(self.root, &name(LOG), flags).await {
            Ok(open) => {
                let bytes = format!("{line:0width$}\n", width = DIGITS);
                let written = self.kernel.write(&open, bytes.as_bytes()).await;
                let closing = self.begin(format!("close after append {line}"));
                self.linger(self.scenario.unsaved).await;
                let closed = self.kernel.close(open).await;
                self.history.end(closing, closed);
                written.and(closed)
            }
            Err(code) => Err(code),
        };
        self.history.end(from, appended);
        if appended.is_ok() {
            self.history.appended(line);
        }
    }

    pub(super) async fn read_log(&self) {
        let from = self.begin(format!("read {LOG}, to which some append"));
        let flags = OpenFlags { read: true, ..OpenFlags::default() };
        let (bytes, result) = match self.kernel.open(self.root, &name(LOG), flags).await {
            Ok(open) => {
                let read = self.kernel.read(&open).await;
                let result = read.as_ref().map(Vec::len).map_err(|code| *code);
                let _ = self.kernel.close(open).await;
                (read.ok(), result)
            }
            Err(Code::NotFound) => (Some(Vec::new()), Err(Code::NotFound)),
            Err(code) => (None, Err(code)),
        };
        let line = self.history.end(from, result);
        if let Some(bytes) = bytes {
            self.history.read_lines(from, &bytes, line);
        }
    }
}
