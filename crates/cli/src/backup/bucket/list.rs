//! `dfs backup --list` for a bucket.

use super::{Target, failure, rule_of, time_of};
use crate::backup::generations::{self, ListedGeneration};
use dfs_bucket::{CONCURRENCY, Contents, Generation, GenerationId, is_damaged};
use dfs_core::Code;
use dfs_paths::failure::{ErrorReporter, Failure, Result};
use futures_util::{StreamExt, stream};

impl Target {
    /// Prints the generations. Fails afterwards if the manifest of one cannot be read.
    pub async fn list(&self, as_json: bool) -> Result<()> {
        let (volume, catalog, newest) = self.catalog().await?;
        let rule = match volume.contents() {
            Contents::Backup if catalog.is_new_backup(false) => {
                (!as_json).then(|| "none, because no backup has finished yet".into())
            }
            Contents::FileSystem if catalog.generations.is_empty() && !as_json => {
                Some("none, because the server has not finished a copy of the metadata".into())
            }
            Contents::Backup => newest.and_then(|it| rule_of(&it)).map(|it| it.to_string()),
            Contents::FileSystem => Some("the server keeps its latest state".into()),
        };
        let read = async |id: &GenerationId| (*id, Generation::read(&volume, *id).await.err());
        let mut reads =
            stream::iter(catalog.generations.iter().rev()).map(read).buffered(CONCURRENCY);
        let (mut entries, mut complaints) = (Vec::new(), ErrorReporter::new());
        let mut failures = Vec::new();
        while let Some((id, error)) = reads.next().await {
            let (name, is_damaged) =
                (time_of(id).to_string(), error.as_ref().is_some_and(is_damaged));
            match error {
                // It was deleted after the listing.
                Some(error) if error.code == Code::NotFound => continue,
                Some(error) if !is_damaged => return Err(failure(error)),
                Some(error) => {
                    failures.push(Failure::new(format!("generation {name}"), error.message))
                }
                None => {}
            }
            let place = self.bucket.location().to_string();
            entries.push(ListedGeneration { name, place, is_damaged });
        }
        generations::print(&entries, rule, as_json)?;
        failures.into_iter().try_for_each(|failure| complaints.add(failure))?;
        complaints.end()
    }
}
