//! Reads types as the compiler does.

use syn::{Path, Type};

/// Returns the type inside any parentheses, and inside the invisible delimiters that `macro_rules!` puts around a
/// fragment such as `$event:ty`. Call it before matching on the kind of a type.
pub(crate) fn ungroup(ty: &Type) -> &Type {
    match ty {
        Type::Group(group) => ungroup(&group.elem),
        Type::Paren(group) => ungroup(&group.elem),
        ty => ty,
    }
}

/// Returns the path that names a type, or `None` for a type such as `&T` or `<T as Trait>::Item`.
pub(crate) fn path_of(ty: &Type) -> Option<&Path> {
    match ungroup(ty) {
        Type::Path(ty) if ty.qself.is_none() => Some(&ty.path),
        _ => None,
    }
}
