//! Everyday programs run on one mount while the other mount checks the result.

mod archives;
mod builds;
mod editors;
mod git;
mod overlay;
mod postgres;
mod sqlite;
mod watch;

use std::time::Duration;

const LIMIT: Duration = Duration::from_secs(900);
const STEP: Duration = Duration::from_secs(400);
