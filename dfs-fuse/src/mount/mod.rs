//! Mounting, remounting and unmounting, and the integration with mount(8).

pub mod helpers;
pub mod mounting;
pub(crate) mod personal;
pub mod placeholder;
pub mod remount;
pub mod unmount;
pub mod utab;
