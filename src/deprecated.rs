//! Support for the names from version 0.1 that the module `unsupported` still exports. `#[deprecated]` has no
//! effect on a `pub use`, so each old name is defined as a separate item. Renamed methods are in the module
//! `deprecated` of the crate that owns their type.

use ovid_server::server::ListenerId;

/// Turns each `Old = New;` into a deprecated type alias, and each `const Old: Type = NEW;` into a deprecated
/// constant.
macro_rules! renamed {
    (const $old:ident: $type:ty = $new:ident;) => {
        #[deprecated = concat!("use `", stringify!($new), "`")]
        pub const $old: $type = $new;
    };
    ($($old:ident $(<$($parameter:tt),+>)? = $new:ty;)*) => {$(
        #[deprecated = concat!("use `", stringify!($new), "`")]
        pub type $old $(<$($parameter),+>)? = $new;
    )*};
}

#[deprecated = "use `should_log`"]
pub fn count(so_far: &mut u64) -> bool {
    ovid_agent::log_throttle::should_log(so_far)
}

/// The constructor under its old name. It is needed because a type alias cannot construct a tuple struct.
#[deprecated = "use `ListenerId`"]
#[expect(non_snake_case, reason = "it stands for a constructor")]
pub const fn EntranceId(number: usize) -> ListenerId {
    ListenerId(number)
}
