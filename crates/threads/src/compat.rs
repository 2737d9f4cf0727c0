//! Deprecated names of earlier releases.

use crate::IdleSignal;

#[deprecated = "use `IdleSignal`"]
#[doc(hidden)]
pub use crate::IdleSignal as Rest;

impl IdleSignal {
    #[deprecated = "use `set_idle`"]
    #[doc(hidden)]
    pub fn begin(&self) {
        self.set_idle()
    }

    #[deprecated = "use `wake`"]
    #[doc(hidden)]
    pub fn end(&self) {
        self.wake()
    }

    #[deprecated = "use `woken`"]
    #[doc(hidden)]
    pub async fn over(&self) {
        self.woken().await
    }

    #[deprecated = "use `clear_idle`"]
    #[doc(hidden)]
    pub fn give_up(&self) {
        self.clear_idle()
    }
}
