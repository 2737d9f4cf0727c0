//! Macros of this crate and of `dfs-server`.

/// Returns an `FsError` with this `Code` and a formatted message.
#[doc(hidden)]
#[macro_export]
macro_rules! fail {
    ($code:ident, $($text:tt)+) => {
        return Err(dfs_core::FsError::new(dfs_core::Code::$code, format!($($text)+)))
    };
}

/// Like `fail!`, unless the condition holds.
#[doc(hidden)]
#[macro_export]
macro_rules! require {
    ($condition:expr, $($error:tt)+) => {
        if !$condition {
            $crate::fail!($($error)+);
        }
    };
}

/// Defines deprecated methods that call another method, of the same type or of one of its fields.
#[doc(hidden)]
#[macro_export]
macro_rules! forward {
    ($type:ty: $(fn $old:ident($($arg:ident: $kind:ty),*) -> $result:ty = $($new:ident).+;)+) => {
        #[doc(hidden)]
        impl $type {$(
            #[deprecated]
            pub fn $old(&self, $($arg: $kind),*) -> $result {
                self.$($new).+($($arg),*)
            }
        )+}
    };
    ($type:ty: $(
        async fn $old:ident($($arg:ident: $kind:ty),*) -> $result:ty = $($new:ident).+;
    )+) => {
        #[doc(hidden)]
        impl $type {$(
            #[deprecated]
            pub async fn $old(&self, $($arg: $kind),*) -> $result {
                self.$($new).+($($arg),*).await
            }
        )+}
    };
}

/// Defines deprecated modules under their old names.
#[doc(hidden)]
#[macro_export]
macro_rules! old_modules {
    ($(mod $name:ident { $($item:item)* })+) => {$(
        #[deprecated]
        #[doc(hidden)]
        pub mod $name { $($item)* }
    )+};
}
