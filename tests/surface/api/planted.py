"""Two versions of a small workspace, which prove that the check works with this toolchain."""

PACKAGE = '[package]\nname = "{}"\nversion = "0.1.0"\nedition = "2024"\n'
WORKSPACE = {
    "Cargo.toml": PACKAGE.format("p") + '[workspace]\n[dependencies]\ndfs-nameserver.path = "n"\n',
    "n/Cargo.toml": PACKAGE.format("dfs-nameserver"),
    "Cargo.lock": """version = 4
[[package]]
name = "dfs-nameserver"
version = "0.1.0"
[[package]]
name = "p"
version = "0.1.0"
dependencies = ["dfs-nameserver"]
""",
    "build.rs": """fn main() {
    std::fs::copy("messages.rs", std::env::var("OUT_DIR").unwrap() + "/messages.rs").unwrap();
}""",
}

MOVED = """
pub mod moved {
    pub struct Moved { pub field: u8 }
    impl Moved { pub fn timer(&self) -> crate::timers::Timer { crate::timers::Timer } }
}
"""

BEFORE = {
    "messages.rs": "pub struct Message { pub a: u8 } pub enum Oneof { A }",
    "n/src/lib.rs": "pub struct Part { pub a: u8 } pub fn internal() {}",
    "src/lib.rs": MOVED
    + """
include!(concat!(env!("OUT_DIR"), "/messages.rs"));
mod timers { pub struct Timer; }
mod private { #[doc(hidden)] pub fn removed() {} pub fn kept(a: u8) {} }
pub use private::*;
#[derive(Clone)]
pub struct Old { pub field: u32, pub same: u8 }
pub struct Shared(u8);
pub struct Borrowed<'a>(&'a u8);
impl Borrowed<'_> { pub fn removed() {} }
pub enum Kind { Kept, Removed }
impl Old {
    pub fn parameter(&self, a: &str) {}
    pub fn result(&self) -> Option<u32> { None }
    pub fn same(self) -> Self { self }
}
mod unnamed { pub enum Exported {} }
pub fn takes_exported(a: unnamed::Exported) {}
pub struct Whole { pub part: dfs_nameserver::Part }

pub struct NewField { pub a: u8 }
pub struct NewPrivateField { pub a: u8 }
pub struct NewTupleField(pub u8);
pub struct NewAttribute { pub a: u8 }
pub enum NewVariant { A }
pub enum NewVariantField { A { a: u8 } }
pub trait NewMethod { fn a(); }
pub trait LostDefault { fn a() {} }

#[non_exhaustive] pub struct OpenStruct { pub a: u8 }
#[non_exhaustive] pub enum OpenEnum { A }
pub struct Opaque { pub a: u8, b: u8 }
pub trait NewDefault { fn a(); }
""",
}

RELEASED_HIDDEN = {("p::removed", "fn()")}

AFTER = {
    "messages.rs": "pub struct Message { pub a: u8, pub b: u8 } pub enum Oneof { A, B }",
    "n/src/lib.rs": MOVED
    + "pub mod timers { #[derive(Clone)] pub struct Timer; } pub struct Part { pub a: u16 }",
    "src/lib.rs": """
include!(concat!(env!("OUT_DIR"), "/messages.rs"));
pub use dfs_nameserver::moved;
pub fn kept(renamed: u8) {}
pub fn added() {}
#[doc(hidden)] pub mod internal { pub struct Internal; }
#[doc(hidden)] pub use added as internal_alias;
pub use New as Old;
pub struct New { pub field: u64, pub same: u8 }
pub struct Shared(std::cell::Cell<u8>);
pub struct Borrowed<'a>(&'a u8);
pub enum Kind { Kept }
impl New {
    pub fn parameter(&self, a: &[u8]) {}
    pub fn result(&self) -> Option<u64> { None }
    pub fn same(self) -> New { self }
    #[doc(hidden)] pub fn internal() {}
}
pub enum Exported {}
pub fn takes_exported(a: Exported) {}
pub struct Whole { pub part: dfs_nameserver::Part }

pub struct NewField { pub a: u8, pub b: u8 }
pub struct NewPrivateField { pub a: u8, b: u8 }
pub struct NewTupleField(pub u8, pub u8);
#[non_exhaustive] pub struct NewAttribute { pub a: u8 }
pub enum NewVariant { A, B }
pub enum NewVariantField { A { a: u8, b: u8 } }
pub trait NewMethod { fn a(); fn b(); }
pub trait LostDefault { fn a(); }

#[non_exhaustive] pub struct OpenStruct { pub a: u8, pub b: u8 }
#[non_exhaustive] pub enum OpenEnum { A, B }
pub struct Opaque { pub a: u8, pub b: u8 }
pub trait NewDefault { fn a() {} fn b() {} }
""",
}

BROKEN = {
    "<p::Old as core::clone::Clone>",
    "<p::Shared as core::marker::Sync>",
    "_::Part::a",
    "p::Borrowed<'_>::removed",
    "p::Kind",
    "p::Kind::Removed",
    "p::LostDefault",
    "p::NewAttribute",
    "p::NewField",
    "p::NewMethod",
    "p::NewPrivateField",
    "p::NewTupleField",
    "p::NewVariant",
    "p::NewVariantField::A",
    "p::Old::field",
    "p::Old::parameter",
    "p::Old::result",
    "p::removed",
}

ADDED = {
    *(f"<p::Exported as core::marker::{auto}>" for auto in ("Send", "Sync", "Unpin")),
    "p::Exported",
    "p::Message::b",
    "p::New",
    "p::NewDefault",
    "p::NewDefault::b",
    "p::NewField::b",
    "p::NewMethod::b",
    "p::NewTupleField::1",
    "p::NewVariant::B",
    "p::NewVariantField::A::b",
    "p::Oneof::B",
    "p::Opaque",
    "p::Opaque::b",
    "p::OpenEnum::B",
    "p::OpenStruct::b",
    "p::added",
    "p::takes_exported",
}
