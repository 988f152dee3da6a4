//! The macro that each crate uses to keep the method names of version 0.1 as deprecated aliases.

/// Turns each `old = new(parameters) -> Output;` into a deprecated method `old` that calls `new`.
#[macro_export]
macro_rules! renamed_methods {
    ($($old:ident = $new:ident $(<$generic:ident>)? ($($name:ident: $type:ty),*) $(-> $output:ty)?;)*) => {$(
        #[doc(hidden)]
        #[deprecated = concat!("use `", stringify!($new), "`")]
        #[allow(non_snake_case, reason = "some aliases replace an enum variant")]
        pub fn $old $(<$generic>)? ($($name: $type),*) $(-> $output)? {
            Self::$new($($name),*)
        }
    )*};
}
