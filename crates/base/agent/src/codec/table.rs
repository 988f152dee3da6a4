//! The macro that generates an encoding from a table. See [`codec`](super) for its syntax.

/// Implements [`Encoded`](super::Encoded) for a struct or an enum.
#[doc(hidden)]
#[macro_export]
macro_rules! encoded {
    (struct $type:ident $(<$param:ident: $bound:ident>)?
        $( ($( $item:ident $(as $item_encoding:ty)? ),*) )?
        $( {$( $field:ident $(as $encoding:ty)? ),* $(,)?} )?
    ) => {
        impl $(<$param: $bound>)? $crate::codec::Encoded for $type $(<$param>)? {
            #[inline]
            fn put(&self, bytes: &mut Vec<u8>) {
                let Self $( ($($item),*) )? $( {$($field),*} )? = self;
                $($( $crate::codec::encoded!(@put bytes $item $(as $item_encoding)?); )*)?
                $($( $crate::codec::encoded!(@put bytes $field $(as $encoding)?); )*)?
            }

            #[inline]
            fn read(reader: &mut $crate::codec::Reader<'_>) -> Result<Self, $crate::WireError> {
                Ok(Self
                    $( ($( $crate::codec::encoded!(@read reader $(as $item_encoding)?) ),*) )?
                    $( {$( $field: $crate::codec::encoded!(@read reader $(as $encoding)?) ),*} )?
                )
            }
        }
    };

    (enum $type:ident $(<$param:ident: $bound:ident>)? {$(
        $tag:tt => $variant:ident
            $( ($( $item:ident $(as $item_encoding:ty)? ),*) )?
            $( {$( $field:ident $(as $encoding:ty)? $(= $value:literal)? ),* $(,)?} )?
    ),* $(,)?}) => {
        impl $(<$param: $bound>)? $crate::codec::Encoded for $type $(<$param>)? {
            #[inline]
            fn put(&self, bytes: &mut Vec<u8>) {
                match self {$(
                    Self::$variant $( ($($item),*) )? $( {$( $field $(: $value)? ),*} )? => {
                        bytes.push($tag);
                        $($( $crate::codec::encoded!(@put bytes $item $(as $item_encoding)?); )*)?
                        $($( $crate::codec::encoded!(@put bytes $field $(as $encoding)? $(= $value)?); )*)?
                    }
                )*}
            }

            #[inline]
            fn read(reader: &mut $crate::codec::Reader<'_>) -> Result<Self, $crate::WireError> {
                Ok(match reader.byte()? {
                    $( $tag => Self::$variant
                        $( ($( $crate::codec::encoded!(@read reader $(as $item_encoding)?) ),*) )?
                        $( {$( $field: $crate::codec::encoded!(@read reader $(as $encoding)? $(= $value)?) ),*} )?,
                    )*
                    tag => {
                        let why = format!("no {} has the tag {tag}", stringify!($type));
                        return Err($crate::WireError(why));
                    }
                })
            }
        }
    };

    // An enum with a name after each tag.
    (enum $type:ident $(<$param:ident: $bound:ident>)? {$(
        $tag:tt $name:literal => $variant:ident $( ($($items:tt)*) )? $( {$($fields:tt)*} )?
    ),* $(,)?}) => {
        $crate::codec::encoded! {
            enum $type $(<$param: $bound>)? {$( $tag => $variant $( ($($items)*) )? $( {$($fields)*} )? ),*}
        }

        impl $(<$param: $bound>)? $type $(<$param>)? {
            /// Returns the variant's one-word name.
            pub fn kind_name(&self) -> &'static str {
                #[allow(unreachable_patterns, reason = "a variant can have several tags")]
                match self {$( Self::$variant { .. } => $name, )*}
            }
        }
    };

    (@put $bytes:ident $field:ident) => { $crate::codec::Encoded::put($field, $bytes) };
    (@put $bytes:ident $field:ident as $encoding:ty) => {
        <$encoding as $crate::codec::Encoding<_>>::put($field, $bytes)
    };
    (@put $bytes:ident $field:ident = $value:literal) => {};

    (@read $reader:ident) => { $crate::codec::Encoded::read($reader)? };
    (@read $reader:ident as $encoding:ty) => { <$encoding as $crate::codec::Encoding<_>>::read($reader)? };
    (@read $reader:ident = $value:literal) => { $value };
}

pub use encoded;
