//! Linux processes and threads: their status, mount tables and descriptor tables.

pub mod isolated;
pub mod mountinfo;
pub mod task_status;
pub(crate) mod working_directories;
