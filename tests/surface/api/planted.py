"""Two versions of a small crate, which prove that the check works with this toolchain."""

FILES = {
    "Cargo.toml": '[package]\nname = "p"\nversion = "0.1.0"\nedition = "2024"\n[workspace]\n',
    "Cargo.lock": 'version = 4\n[[package]]\nname = "p"\nversion = "0.1.0"\n',
}

BEFORE = """
mod private { #[doc(hidden)] pub fn removed() {} pub fn kept(a: u8) {} }
pub use private::*;
#[derive(Clone)]
pub struct Old { pub field: u32, pub same: u8 }
pub struct Shared(u8);
pub enum Kind { Kept, Removed }
impl Old {
    pub fn parameter(&self, a: &str) {}
    pub fn result(&self) -> Option<u32> { None }
    pub fn same(self) -> Self { self }
}
"""

AFTER = """
pub fn kept(renamed: u8) {}
pub fn added() {}
pub use New as Old;
pub struct New { pub field: u64, pub same: u8 }
pub struct Shared(std::cell::Cell<u8>);
pub enum Kind { Kept }
impl New {
    pub fn parameter(&self, a: &[u8]) {}
    pub fn result(&self) -> Option<u64> { None }
    pub fn same(self) -> New { self }
}
"""

BROKEN = {
    "<p::Old as core::clone::Clone>",
    "<p::Shared as core::marker::Sync>",
    "p::Kind::Removed",
    "p::Old::field",
    "p::Old::parameter",
    "p::Old::result",
    "p::removed",
}
