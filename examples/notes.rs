//! Appends a line to a file on a dfs server, then waits for another client to change the file.
//!
//! Usage: notes HOST:PORT FILE LINE

use dfs_library::{Access, Code, Session};
use std::time::Duration;

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let [server, path, line] = arguments.as_slice() else {
        return Err("usage: notes HOST:PORT FILE LINE".into());
    };
    let dfs = Session::open(server)?;

    let file = match dfs.create(path) {
        Err(error) if error.code == Code::Exists => dfs.open_file(path, Access::ReadWrite)?,
        made => made?,
    };
    // No other client can write until the close, so the size cannot change.
    file.write_at(format!("{line}\n").as_bytes(), file.stat()?.size)?;
    file.close()?;

    let mut watch = dfs.watch(path)?;
    println!("{path} has {} bytes", dfs.stat(path)?.size);
    if watch.changes_within(Duration::from_secs(60))? {
        print!("{}", String::from_utf8_lossy(&dfs.read(path)?));
    }
    Ok(())
}
