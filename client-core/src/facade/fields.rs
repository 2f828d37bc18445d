//! Lets a binding fill a struct by the names of its fields. A binding converts each kind of field
//! once, so a new field needs no change in it.

use annulet_coordinator::Result;
use bytes::Bytes;
use std::path::PathBuf;

/// A struct whose fields can be set by name.
pub trait Fields: Default {
    /// The field with this name. The suffix `_ms` may be left out.
    ///
    /// # Errors
    /// `Internal` if there is none, because a package passes only names of its own.
    fn field(&mut self, name: &str) -> Result<Field<'_>>;
}

/// A field to set, by the kind of argument that it takes.
#[derive(Debug)]
pub enum Field<'a> {
    /// A key or a part of one: text or bytes.
    Key(&'a mut Option<Bytes>),
    /// A value: text or bytes.
    Value(&'a mut Option<Bytes>),
    /// Bytes that are never text.
    Binary(&'a mut Option<Bytes>),
    /// A string.
    Text(&'a mut Option<String>),
    /// A list of strings.
    Texts(&'a mut Option<Vec<String>>),
    /// Pairs of strings.
    Pairs(&'a mut Option<Vec<(String, String)>>),
    /// The path of a file.
    Path(&'a mut Option<PathBuf>),
    /// The path of a file, or PEM text.
    Credential(&'a mut Option<String>),
    /// Milliseconds, which may be infinite.
    Duration(&'a mut Option<f64>),
    /// Milliseconds since the Unix epoch.
    Time(&'a mut Option<f64>),
    /// A number of bytes, which may be infinite.
    Size(&'a mut Option<f64>),
    /// An integer that may saturate, because the client refuses the extremes.
    Integer(&'a mut Option<i64>),
    /// An integer that must be exact.
    Amount(&'a mut Option<i64>),
    /// A flag that is off unless it is set.
    Flag(&'a mut bool),
    /// A flag whose absence differs from `false`.
    OptionalFlag(&'a mut Option<bool>),
}

/// Declares a struct, with the [`Field`] variant of each field after `=>`.
macro_rules! fields {
    (
        $(#[$attribute:meta])*
        pub struct $name:ident {
            $($(#[$doc:meta])* pub $field:ident: $type:ty => $kind:ident,)*
        }
    ) => {
        $(#[$attribute])*
        pub struct $name {
            $($(#[$doc])* pub $field: $type,)*
        }

        impl super::Fields for $name {
            fn field(&mut self, name: &str) -> crate::Result<super::Field<'_>> {
                $(if matches!(stringify!($field).strip_prefix(name), Some("" | "_ms")) {
                    return Ok(super::Field::$kind(&mut self.$field));
                })*
                let why = format!("the package passed the unknown argument `{name}`");
                Err(crate::Error::new(crate::ErrorKind::Internal, why))
            }
        }
    };
}

pub(super) use fields;
