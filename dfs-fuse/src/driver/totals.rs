//! The fields of a statfs answer.

use dfs_client::vfs::StatFs;

/// Unit of statfs answers in bytes.
const BLOCK: u64 = 4096;
/// Their block size, longest name and fragment size.
pub(super) const SIZES: [u32; 3] = [BLOCK as u32, dfs_core::limits::NAME_MAX as u32, BLOCK as u32];

/// The totals, and the inodes that a quota has left.
pub(super) type Totals = (StatFs, Option<u64>);

/// The counts of a statfs answer: all, free and available blocks, then all and free inodes.
pub(super) fn counts((total, free_inodes): &Totals) -> [u64; 5] {
    let [blocks, free, available] =
        [total.total_bytes, total.free_bytes, total.available_bytes].map(|it| it / BLOCK);
    // Inode numbers have 64 bits, so without a quota report one free inode per free block.
    let free_inodes = free_inodes.unwrap_or(free);
    [blocks, free, available, total.inodes.saturating_add(free_inodes), free_inodes]
}
