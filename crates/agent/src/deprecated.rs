//! The macro with which each crate keeps the method names of version 0.1.

/// Turns each `old = new(parameters) -> Output;` into a deprecated method `old` that calls `new`.
#[macro_export]
macro_rules! renamed_methods {
    ($($old:ident = $new:ident $(<$generic:ident>)? ($($name:ident: $type:ty),*) $(-> $output:ty)?;)*) => {$(
        #[doc(hidden)]
        #[deprecated = concat!("use `", stringify!($new), "`")]
        #[allow(non_snake_case, reason = "some stand for a variant")]
        pub fn $old $(<$generic>)? ($($name: $type),*) $(-> $output)? {
            Self::$new($($name),*)
        }
    )*};
}
