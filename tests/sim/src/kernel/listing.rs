//! Reading directories, and the readdir cache (`fs/fuse/readdir.c`).

use super::Kernel;
use super::cache::{Listing, dentry};
use super::calls::{Outcome, code, now, serve, who};
use dfs_client::vfs::{Listed, Positions};
use dfs_core::dir_mode::DirOpen;
use dfs_core::name::Name;
use dfs_core::{Ino, Result};

/// Entries per request.
const PAGE: usize = 4;

impl Kernel {
    /// Opens a directory, reads it from its beginning to its end, and closes it.
    pub async fn list(&self, dir: Ino) -> Outcome<Listing> {
        let opened = serve(self.vfs.opendir(&who(), dir, Positions::Lasting)).await;
        let (fh, open) = code(opened)?;
        if open == DirOpen::Fill {
            self.cache().forget_listing(dir);
        }
        let listing = self.read_dir(dir, fh, open != DirOpen::Plain).await;
        self.vfs.releasedir(fh);
        code(listing)
    }

    async fn read_dir(&self, dir: Ino, fh: u64, keeps: bool) -> Result<Listing> {
        let locks = self.locks(dir);
        let (known, listed) = self.cache().listing(dir);
        if let Some(known) = known.filter(|_| keeps) {
            return Ok(known);
        }
        let (mut listing, mut after) = (Listing::new(), 0);
        loop {
            // Each getdents(2) call takes the lock separately.
            let _names = locks.inode.read().await;
            let asked = self.cache().changes;
            let page = serve(self.vfs.readdir(fh, after, PAGE, true)).await?;
            let Some(last) = page.last() else { break };
            after = last.cookie;
            self.found_all(dir, &page, asked).await;
            let name = |name| String::from_utf8(name).expect("programs give plain names");
            listing.extend(page.into_iter().map(|entry| (name(entry.name), entry.ino)));
        }
        if keeps {
            self.cache().set_listing(dir, listing.clone(), listed);
        }
        Ok(listing)
    }

    /// Entries with attributes are cached as if looked up, but under the current epoch
    /// (`fuse_direntplus_link`).
    async fn found_all(&self, dir: Ino, page: &[Listed], asked: u64) {
        let found = page.iter().filter_map(|item| Some((&item.name, item.entry.as_ref()?)));
        let found: Vec<_> = found.collect();
        found.iter().for_each(|(_, entry)| self.arriving.record_sent(entry.attr.ino));
        super::woken().await;
        let mut cache = self.cache();
        let epoch = cache.epoch;
        for (name, entry) in found {
            let name = Name::new(name).expect("a listed name");
            cache.set_attr(entry, asked, now());
            cache.set_name(dir, &name, dentry(Some(entry.attr.ino), now(), entry.ttl, epoch));
        }
    }
}
