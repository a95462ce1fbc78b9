use super::{LockFile, differences, payload};
use outbox_core::Payload;

/// What a change from one payload to another breaks; `None` if it isn't a change of the schema.
fn change<Before: Payload, After: Payload>(test: &str) -> Option<Vec<String>> {
    let lock = LockFile::new(test);
    lock.update(&[payload::<Before>()]).unwrap();
    let before = lock.text();
    let found = lock.update(&[payload::<After>()]);
    match found {
        Ok(checked) if checked.recorded.is_empty() => {
            assert_eq!(lock.text(), before);
            None
        }
        Ok(_) => Some(Vec::new()),
        Err(errors) => {
            assert_eq!(lock.text(), before, "an update doesn't record an incompatible change");
            Some(differences(&errors))
        }
    }
}

/// Tests of the form `before => after result`. The result is `breaks [differences]`, `compatible` or `unchanged`.
macro_rules! changes {
    ($($name:ident: { $($before:item)+ } => { $($after:item)+ } $result:tt $([$($difference:literal),*])?;)+) => { $(
        #[test]
        fn $name() {
            #[allow(dead_code)]
            mod before {
                use schemars::JsonSchema;
                use serde::{Deserialize, Serialize};
                $(#[derive(Serialize, Deserialize, JsonSchema)] $before)+
            }
            #[allow(dead_code)]
            mod after {
                use schemars::JsonSchema;
                use serde::{Deserialize, Serialize};
                $(#[derive(Serialize, Deserialize, JsonSchema)] $after)+
            }
            let found = change::<before::Payload, after::Payload>(concat!("rules::", stringify!($name)));
            assert_eq!(found, changes!(@ $result $([$($difference),*])?), stringify!($name));
        }
    )+ };
    (@ unchanged) => { None::<Vec<String>> };
    (@ compatible) => { Some(Vec::<String>::new()) };
    (@ breaks [$($difference:literal),*]) => { Some(vec![$($difference.to_owned()),*]) };
}

// Fields.

changes! {
    a_required_field_cannot_be_removed:
        { pub(super) struct Payload { a: u32, b: u32 } } => { pub(super) struct Payload { a: u32 } }
        breaks ["> field-removed b"];
    a_field_cannot_be_renamed:
        { pub(super) struct Payload { a: u32 } } => { pub(super) struct Payload { b: u32 } }
        breaks ["> field-removed a", "< required-field-added b"];
    a_serde_alias_does_not_help_the_previous_build:
        { pub(super) struct Payload { a: u32 } } => { pub(super) struct Payload { #[serde(alias = "a", default)] b: u32 } }
        breaks ["> field-removed a"];
    a_required_field_cannot_be_added:
        { pub(super) struct Payload { a: u32 } } => { pub(super) struct Payload { a: u32, b: u32 } }
        breaks ["< required-field-added b"];
    a_field_with_a_default_may_be_added:
        { pub(super) struct Payload { a: u32 } } => { pub(super) struct Payload { a: u32, #[serde(default)] b: u32, c: Option<u8> } }
        compatible;
    a_field_with_a_default_may_be_removed:
        { pub(super) struct Payload { a: u32, #[serde(default)] b: u32 } } => { pub(super) struct Payload { a: u32 } }
        compatible;
    a_default_may_be_removed_if_the_field_was_always_written:
        { pub(super) struct Payload { #[serde(default)] a: u32 } } => { pub(super) struct Payload { a: u32 } }
        compatible;
    a_field_that_was_sometimes_skipped_cannot_become_required:
        { pub(super) struct Payload { #[serde(default, skip_serializing_if = "Vec::is_empty")] a: Vec<u8> } }
        => { pub(super) struct Payload { a: Vec<u8> } }
        breaks ["< field-now-required a"];
    a_required_field_cannot_become_skippable:
        { pub(super) struct Payload { a: Vec<u8> } }
        => { pub(super) struct Payload { #[serde(default, skip_serializing_if = "Vec::is_empty")] a: Vec<u8> } }
        breaks ["> field-now-optional a"];
    an_optional_field_cannot_become_a_value:
        { pub(super) struct Payload { a: Option<u32> } } => { pub(super) struct Payload { a: u32 } }
        breaks ["< null-refused a"];
    a_value_cannot_become_optional:
        { pub(super) struct Payload { a: u32 } } => { pub(super) struct Payload { a: Option<u32> } }
        breaks ["> null-added a"];
    unknown_fields_may_be_denied_if_none_are_stored:
        { pub(super) struct Payload { a: u32 } } => { #[serde(deny_unknown_fields)] pub(super) struct Payload { a: u32 } }
        compatible;
    a_field_cannot_be_added_where_unknown_ones_are_denied:
        { #[serde(deny_unknown_fields)] pub(super) struct Payload { a: u32 } }
        => { #[serde(deny_unknown_fields)] pub(super) struct Payload { a: u32, #[serde(default)] b: u32 } }
        breaks ["> field-added b"];
    a_field_cannot_be_removed_where_unknown_ones_are_denied:
        { pub(super) struct Payload { a: u32, #[serde(default)] b: u32 } }
        => { #[serde(deny_unknown_fields)] pub(super) struct Payload { a: u32 } }
        breaks ["< field-refused b"];
}

// Types.

changes! {
    a_field_cannot_change_its_type:
        { pub(super) struct Payload { a: u64 } } => { pub(super) struct Payload { a: String } }
        breaks ["< type-changed a", "> type-changed a"];
    the_previous_build_cannot_read_a_wider_number:
        { pub(super) struct Payload { a: u32 } } => { pub(super) struct Payload { a: u64 } }
        breaks ["> range-widened a"];
    a_narrower_number_cannot_read_stored_rows:
        { pub(super) struct Payload { a: i64 } } => { pub(super) struct Payload { a: i32 } }
        breaks ["< range-narrowed a"];
    signed_and_unsigned_numbers_are_incompatible_both_ways:
        { pub(super) struct Payload { a: i32 } } => { pub(super) struct Payload { a: u32 } }
        breaks ["< range-narrowed a", "> range-widened a"];
    integers_and_floats_are_different_types:
        { pub(super) struct Payload { a: i64 } } => { pub(super) struct Payload { a: f64 } }
        breaks ["< range-narrowed a", "> type-changed a"];
    lists_and_maps_are_different_types:
        { pub(super) struct Payload { a: Vec<u8> } } => { pub(super) struct Payload { a: std::collections::BTreeMap<String, u8> } }
        breaks ["< type-changed a", "> type-changed a"];
    lists_and_sets_are_the_same_to_serde:
        { pub(super) struct Payload { a: Vec<u8> } } => { pub(super) struct Payload { a: std::collections::BTreeSet<u8> } }
        compatible;
    a_tuple_cannot_change_its_length:
        { pub(super) struct Payload(u8, u8); } => { pub(super) struct Payload(u8, u8, u8); }
        breaks ["< range-narrowed", "> range-widened"];
    an_array_is_a_tuple_of_its_length:
        { pub(super) struct Payload { a: [u8; 2] } } => { pub(super) struct Payload { a: (u8, u8) } }
        compatible;
    a_time_cannot_become_a_string:
        { pub(super) struct Payload { a: chrono::DateTime<chrono::Utc> } } => { pub(super) struct Payload { a: String } }
        breaks ["> format-changed a"];
    a_string_cannot_become_a_uuid:
        { pub(super) struct Payload { a: String } } => { pub(super) struct Payload { a: uuid::Uuid } }
        breaks ["< format-changed a"];
    the_keys_of_a_map_cannot_change_their_type:
        { pub(super) struct Payload { a: std::collections::BTreeMap<String, u8> } }
        => { pub(super) struct Payload { a: std::collections::BTreeMap<u32, u8> } }
        breaks ["< keys-changed a"];
    only_any_json_can_read_any_json:
        { pub(super) struct Payload { a: serde_json::Value } } => { pub(super) struct Payload { a: u8 } }
        breaks ["< type-changed a"];
    the_items_of_a_list_are_compared:
        { pub(super) struct Payload { a: Vec<Option<u8>> } } => { pub(super) struct Payload { a: Vec<u8> } }
        breaks ["< null-refused a[]"];
}

// Variants.

changes! {
    a_variant_cannot_be_removed:
        { pub(super) enum Payload { A, B } } => { pub(super) enum Payload { A } }
        breaks ["< variant-removed"];
    a_variant_cannot_be_added:
        { pub(super) enum Payload { A, B } } => { pub(super) enum Payload { A, B, C } }
        breaks ["> variant-added"];
    a_variant_may_be_added_if_it_is_not_written_yet:
        { pub(super) enum Payload { A, B } } => { pub(super) enum Payload { A, B, #[serde(skip_serializing)] C } }
        compatible;
    a_variant_cannot_get_a_value:
        { pub(super) enum Payload { A, B } } => { pub(super) enum Payload { A, B(u8) } }
        breaks ["> variant-added", "< variant-removed"];
    a_required_field_cannot_be_added_to_a_variant:
        { #[serde(tag = "is")] pub(super) enum Payload { A { a: u8 }, B } }
        => { #[serde(tag = "is")] pub(super) enum Payload { A { a: u8, b: u8 }, B } }
        breaks ["< required-field-added b"];
    the_tag_cannot_be_renamed:
        { #[serde(tag = "is")] pub(super) enum Payload { A { a: u8 }, B } }
        => { #[serde(tag = "kind")] pub(super) enum Payload { A { a: u8 }, B } }
        breaks ["> field-removed is", "< required-field-added kind"];
    internal_and_adjacent_tags_are_incompatible:
        { #[serde(tag = "is")] pub(super) enum Payload { A { a: u8 } } }
        => { #[serde(tag = "is", content = "of")] pub(super) enum Payload { A { a: u8 } } }
        breaks ["> field-removed a", "< required-field-added of"];
    external_and_internal_tags_are_incompatible:
        { pub(super) enum Payload { A { a: u8 } } } => { #[serde(tag = "is")] pub(super) enum Payload { A { a: u8 } } }
        breaks ["> field-removed A", "> field-added a", "< required-field-added a", "> field-added is", "< required-field-added is"];
    untagged_variants_are_distinguished_by_their_type:
        { #[serde(untagged)] pub(super) enum Payload { A(u8), B(String) } }
        => { #[serde(untagged)] pub(super) enum Payload { A(u8), B(bool) } }
        breaks ["> variant-added", "< variant-removed"];
}

// Nested types.

changes! {
    nested_fields_are_reported_with_their_path:
        { pub(super) struct Payload { to: Address } pub(super) struct Address { zip: String } }
        => { pub(super) struct Payload { to: Address } pub(super) struct Address { post_code: String } }
        breaks ["< required-field-added to.post_code", "> field-removed to.zip"];
    flattened_fields_are_compared:
        { pub(super) struct Payload { a: u8, #[serde(flatten)] b: B } pub(super) struct B { b: u8 } }
        => { pub(super) struct Payload { a: u8, #[serde(flatten)] b: B } pub(super) struct B { c: u8 } }
        breaks ["> field-removed b", "< required-field-added c"];
    a_flattened_map_may_contain_values_that_a_new_field_cannot_read:
        { pub(super) struct Payload { #[serde(flatten)] rest: std::collections::BTreeMap<String, String> } }
        => { pub(super) struct Payload { #[serde(default)] a: u8, #[serde(flatten)] rest: std::collections::BTreeMap<String, String> } }
        breaks ["< type-changed a", "> type-changed a"];
    a_recursive_type_is_compared_at_every_level:
        { pub(super) struct Payload { value: u8, next: Option<Box<Payload>> } }
        => { pub(super) struct Payload { value: u8, next: Option<Box<Payload>>, more: u8 } }
        breaks ["< required-field-added more", "< required-field-added next.more"];
    nested_recursive_types_are_compared:
        { pub(super) struct Payload { tree: Tree } #[serde(tag = "is")] pub(super) enum Tree { Leaf { value: u8 }, Node { children: Vec<Tree> } } }
        => { pub(super) struct Payload { tree: Tree } #[serde(tag = "is")] pub(super) enum Tree { Leaf { value: u16 }, Node { children: Vec<Tree> } } }
        breaks ["> range-widened tree.value"];
    the_comparison_of_a_recursive_enum_ends:
        { #[serde(tag = "is")] pub(super) enum Payload { A { next: Option<Box<Payload>> }, B } }
        => { #[serde(tag = "is")] pub(super) enum Payload { A { next: Option<Box<Payload>>, #[serde(default)] a: u8 }, B } }
        compatible;
}

// Changes of the Rust code that don't change the schema.

changes! {
    the_same_payload_is_unchanged:
        { pub(super) struct Payload { a: u8, b: Option<String> } } => { pub(super) struct Payload { a: u8, b: Option<String> } } unchanged;
    type_names_field_order_and_comments_do_not_matter:
        {
            pub(super) struct Payload { address: Address, state: State }
            pub(super) struct Address { zip: String, city: String }
            pub(super) enum State { New, Paid }
        } => {
            /// Documented now.
            pub(super) struct Payload { state: OrderState, address: PostalAddress }
            /// A renamed type.
            #[schemars(title = "Anything")]
            pub(super) struct PostalAddress {
                /// The city.
                city: String,
                zip: String,
            }
            pub(super) enum OrderState {
                /// The last one.
                Paid,
                /// The first one.
                New,
            }
        } unchanged;
    the_order_of_variants_does_not_matter:
        { #[serde(tag = "is")] pub(super) enum Payload { A { a: B }, C { d: u8 }, E } pub(super) struct B { b: u8 } }
        => { #[serde(tag = "is")] pub(super) enum Payload { E, C { d: u8 }, A { a: X } } pub(super) struct X { b: u8 } } unchanged;
    newtypes_do_not_matter:
        { pub(super) struct Payload { a: u64, b: Vec<String> } }
        => { pub(super) struct Payload { a: Id, b: Names } pub(super) struct Id(u64); pub(super) struct Names(Vec<String>); } unchanged;
    moving_fields_to_a_flattened_struct_does_not_matter:
        { pub(super) struct Payload { a: u8, b: u8, c: Option<u8> } }
        => { pub(super) struct Payload { a: u8, #[serde(flatten)] rest: Rest } pub(super) struct Rest { b: u8, c: Option<u8> } } unchanged;
    the_rust_name_of_a_renamed_field_does_not_matter:
        { pub(super) struct Payload { order_id: u8 } } => { pub(super) struct Payload { #[serde(rename = "order_id")] id: u8 } } unchanged;
    the_name_of_a_recursive_type_does_not_matter:
        { pub(super) struct Payload { tree: Tree } pub(super) struct Tree { children: Vec<Tree>, leaf: Leaf } pub(super) struct Leaf { a: u8 } }
        => { pub(super) struct Payload { tree: Node } pub(super) struct Node { leaf: End, children: Vec<Node> } pub(super) struct End { a: u8 } } unchanged;
    a_default_that_depends_on_the_time_does_not_matter:
        { pub(super) struct Payload { #[serde(default = "chrono::Utc::now")] a: chrono::DateTime<chrono::Utc> } }
        => { pub(super) struct Payload { #[serde(default = "chrono::Utc::now")] a: chrono::DateTime<chrono::Utc> } } unchanged;
    fields_may_be_named_like_keywords_of_json_schema:
        { pub(super) struct Payload { title: String, default: u8, required: Vec<String>, description: u8, properties: u8 } }
        => { pub(super) struct Payload { title: u8, default: u8, required: Vec<String>, description: u8 } }
        breaks ["> field-removed properties", "< type-changed title", "> type-changed title"];
}

// Sensitive values.

changes! {
    a_value_cannot_become_sealed:
        { pub(super) struct Payload { a: String } } => { pub(super) struct Payload { a: outbox_core::sensitive::Sealed<String> } }
        breaks ["< type-changed a", "> type-changed a"];
    a_sealed_value_cannot_become_plain:
        { pub(super) struct Payload { a: outbox_core::sensitive::Sealed<String> } }
        => { pub(super) struct Payload { a: Plain } pub(super) struct Plain { alg: String, key: String, sealed: String } }
        breaks ["< seal-changed a", "> seal-changed a", "> format-changed a.sealed"];
    a_field_of_a_sealed_type_cannot_be_renamed:
        { pub(super) struct Payload { a: outbox_core::sensitive::Sealed<B> } pub(super) struct B { b: Option<u8> } }
        => { pub(super) struct Payload { a: outbox_core::sensitive::Sealed<B> } pub(super) struct B { c: Option<u8> } }
        breaks ["< field-renamed a.b"];
    sealed_types_are_compared:
        { pub(super) struct Payload { a: outbox_core::sensitive::Sealed<u8> } }
        => { pub(super) struct Payload { a: outbox_core::sensitive::Sealed<u16> } }
        breaks ["> range-widened a"];
    a_required_value_cannot_be_redacted:
        { pub(super) struct Payload { a: String } } => { pub(super) struct Payload { a: outbox_core::sensitive::Redacted<String> } }
        breaks ["> null-added a"];
    an_optional_value_may_be_redacted:
        { pub(super) struct Payload { a: Option<String> } } => { pub(super) struct Payload { a: outbox_core::sensitive::Redacted<String> } }
        compatible;
}
