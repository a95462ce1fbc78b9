//! Code that the macros share.

pub(crate) mod attribute;
pub(crate) mod builtin;
pub(crate) mod ctxt;
pub(crate) mod duration;
pub(crate) mod function;
pub(crate) mod headers;
pub(crate) mod message;
pub(crate) mod names;
pub(crate) mod setting;
pub(crate) mod span;
pub(crate) mod symbol;
pub(crate) mod types;
