//! Checks the types of the root and of the event buffer by their names. Names other than SeaORM's are left to the
//! compiler, because a macro can't resolve types.

use proc_macro2::Ident;
use quote::ToTokens;
use syn::{GenericArgument, Path, PathArguments, Type};

use crate::internals::ctxt::Ctxt;
use crate::internals::types::path_of;

/// Returns the `M` of `EventBuffer<M>`, or reports an error for any other type.
pub(super) fn model<'a>(cx: &Ctxt, events: &'a Type) -> Option<&'a Type> {
    if let Some(last) = path_of(events).and_then(|path| path.segments.last())
        && last.ident == "EventBuffer"
        && let PathArguments::AngleBracketed(arguments) = &last.arguments
        && let (Some(GenericArgument::Type(model)), 1) = (arguments.args.first(), arguments.args.len())
    {
        return Some(model);
    }
    cx.error(
        events,
        "the event buffer must have the type `EventBuffer<your::Model>`, with the model of the root",
    );
    None
}

/// Checks that the active model type `root` and the type `model` belong to the same SeaORM entity. Without this check,
/// a mismatch would cause a compile error in every generated method.
pub(super) fn check_model(cx: &Ctxt, root: &Type, model: &Type) -> bool {
    let (Some(root_path), Some(model_path)) = (path_of(root), path_of(model)) else {
        return true;
    };
    let root_name = last_segment(root_path);
    let model_name = last_segment(model_path);
    let expected = match root_name.as_str() {
        "ActiveModel" => "Model",
        "ActiveModelEx" => "ModelEx",
        "Model" | "ModelEx" => {
            let active = sibling(root_path, &format!("Active{root_name}"));
            cx.error(root, format_args!("the root must be an active model; write `{active}`"));
            return false;
        }
        _ => return true,
    };
    let is_known = matches!(model_name.as_str(), "Model" | "ModelEx" | "ActiveModel" | "ActiveModelEx");
    // A macro can get the two types from different places, which name one module differently.
    let is_direct = matches!((root, model), (Type::Path(_), Type::Path(_)));
    let modules = module(root_path).zip(module(model_path)).filter(|_| is_direct);
    if !is_known || (model_name == expected && modules.is_none_or(|(root, model)| root == model)) {
        return true;
    }
    let root = text(root);
    let expected = sibling(root_path, expected);
    cx.error(model, format_args!("the model of `{root}` is `{expected}`; write `EventBuffer<{expected}>`"));
    false
}

/// The last segment of a path.
fn last_segment(path: &Path) -> String {
    path.segments.last().map_or_default(|segment| segment.ident.to_string())
}

/// Returns the name of the parent module: the path's second-to-last segment.
fn module(path: &Path) -> Option<&Ident> {
    path.segments.iter().nth_back(1).map(|segment| &segment.ident)
}

/// The path with a different last segment, as text.
fn sibling(path: &Path, name: &str) -> String {
    let mut path = path.clone();
    if let Some(last) = path.segments.last_mut() {
        last.ident = Ident::new(name, last.ident.span());
    }
    text(&path)
}

fn text(tokens: &impl ToTokens) -> String {
    tokens.to_token_stream().to_string().replace(' ', "")
}
