//! The identity of a mount (PROTOCOL 2.1, rule 1), stored in the cache directory.

/// Identity of a mount.
#[derive(Clone, Copy, Debug)]
pub struct MountId {
    /// Stable for the lifetime of the cache directory.
    pub uuid: [u8; 16],
    /// New at every start, which tells the server that the previous instance is gone.
    pub verifier: [u8; 16],
}
