//! The local directory: access to its files, its ignore rules, its changes and its work directory.

pub mod fs;
pub mod ignore;
pub mod retention;
pub mod submounts;
pub mod watcher;
pub mod workdir;
