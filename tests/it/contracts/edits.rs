//! Writes a value with the type before an edit and reads it with the type after it, and the reverse.

use super::{LockFile, differences, payload};
use outbox_core::Payload;
use serde::{Deserialize, Serialize, Serializer, de::DeserializeOwned};

const GUIDE: &str = include_str!("../../../docs/change-events.md");

/// What has to happen to an edit.
enum Verdict {
    /// Both builds read each other's values, and the lock accepts the edit.
    Harmless,
    /// A value changes silently, and the lock refuses the edit at this path.
    Refused(&'static str),
    /// A value changes silently, the lock accepts the edit, and the guide's list of blind spots has these words.
    BlindSpot(&'static str),
}

fn assert_listed(words: &str) {
    let (_, list) = GUIDE.split_once("### What the check can't see").unwrap();
    assert!(list.split("\n#").next().unwrap().contains(words), "the guide lacks {words:?}");
}

/// Panics if the value can't be read, which isn't silent.
fn is_read_as<T: DeserializeOwned + PartialEq>(written: &impl Serialize, meant: &T) -> bool {
    serde_json::from_str::<T>(&serde_json::to_string(written).unwrap()).unwrap() == *meant
}

/// `old` and `new` mean the same.
fn check<Old: Payload + PartialEq, New: Payload + PartialEq>(
    test: &str,
    old: &Old,
    new: &New,
    verdict: &Verdict,
) {
    let is_kept = is_read_as(old, new) & is_read_as(new, old);
    let lock = LockFile::new(test);
    lock.update(&[payload::<Old>()]).unwrap();
    let found = lock.update(&[payload::<New>()]).map(drop).map_err(|errors| differences(&errors));
    match verdict {
        Verdict::Harmless => assert_eq!((is_kept, found), (true, Ok(()))),
        Verdict::Refused(path) => {
            assert_eq!((is_kept, found), (false, Err(vec![format!("< field-renamed {path}")])));
        }
        Verdict::BlindSpot(words) => {
            assert_eq!((is_kept, found), (false, Ok(())));
            assert_listed(words);
        }
    }
}

/// Tests of the form `{ types } value => { types } value, verdict`. The payload is `P`, and a value is its JSON for reading.
macro_rules! edits {
    ($($name:ident: { $($before:item)+ } $old:tt => { $($after:item)+ } $new:tt, $verdict:expr;)+) => { $(
        #[test]
        fn $name() {
            #[allow(unused_imports)]
            use Verdict::{BlindSpot, Harmless, Refused};
            let old = { $(#[derive(PartialEq, Serialize, Deserialize, schemars::JsonSchema)] $before)+ edits!(@ $old) };
            let new = { $(#[derive(PartialEq, Serialize, Deserialize, schemars::JsonSchema)] $after)+ edits!(@ $new) };
            check(concat!("edits::", stringify!($name)), &old, &new, &$verdict);
        }
    )+ };
    (@ $json:tt) => { serde_json::from_value::<P>(serde_json::json!($json)).unwrap() };
}

type Text = Option<String>;
type Map<T> = std::collections::BTreeMap<String, T>;

edits! {
    an_optional_field_is_renamed:
        { struct P { coupon_code: Text } } { "coupon_code": "SPRING" } => { struct P { voucher: Text } } { "voucher": "SPRING" },
        Refused("coupon_code");
    a_field_with_a_default_is_renamed:
        { struct P { #[serde(default)] a: u8 } } { "a": 7 } => { struct P { #[serde(default)] b: u8 } } { "b": 7 },
        Refused("a");
    a_field_that_can_be_skipped_is_renamed:
        { struct P { #[serde(skip_serializing_if = "Option::is_none")] a: Text } } { "a": "x" }
        => { struct P { #[serde(skip_serializing_if = "Option::is_none")] b: Text } } { "b": "x" },
        Refused("a");
    a_renamed_field_gets_an_alias:
        { struct P { a: Text } } { "a": "x" } => { struct P { #[serde(alias = "a")] b: Text } } { "b": "x" },
        Refused("a");
    all_fields_get_another_case:
        { struct P { id: u8, coupon_code: Text } } { "id": 1, "coupon_code": "x" }
        => { #[serde(rename_all = "camelCase")] struct P { id: u8, coupon_code: Text } } { "id": 1, "couponCode": "x" },
        Refused("coupon_code");
    a_field_is_split:
        { struct P { name: Text } } { "name": "A B" } => { struct P { first: Text, last: Text } } { "first": "A", "last": "B" },
        Refused("name");
    a_field_moves_into_a_new_object:
        { struct P { a: Text } } { "a": "x" } => { struct P { n: Option<N> } struct N { a: Text } } { "n": { "a": "x" } },
        Refused("a");
    a_field_of_an_optional_object_is_renamed:
        { struct P { n: Option<N> } struct N { a: Text } } { "n": { "a": "x" } }
        => { struct P { n: Option<N> } struct N { b: Text } } { "n": { "b": "x" } },
        Refused("n.a");
    a_field_in_a_list_is_renamed:
        { struct P(Vec<N>); struct N { a: Text } } [{ "a": "x" }] => { struct P(Vec<N>); struct N { b: Text } } [{ "b": "x" }],
        Refused("[].a");
    a_field_in_a_tuple_is_renamed:
        { struct P(u8, N); struct N { a: Text } } [1, { "a": "x" }] => { struct P(u8, N); struct N { b: Text } } [1, { "b": "x" }],
        Refused("[1].a");
    a_field_in_a_map_is_renamed:
        { struct P(Map<N>); struct N { a: Text } } { "k": { "a": "x" } } => { struct P(Map<N>); struct N { b: Text } } { "k": { "b": "x" } },
        Refused("*.a");
    a_flattened_field_is_renamed:
        { struct P { #[serde(flatten)] n: N } struct N { a: Text } } { "a": "x" }
        => { struct P { #[serde(flatten)] n: N } struct N { b: Text } } { "b": "x" },
        Refused("a");
    a_field_of_a_variant_is_renamed:
        { enum P { V { a: Text }, W { b: Text } } } { "V": { "a": "x" } } => { enum P { V { b: Text }, W { b: Text } } } { "V": { "b": "x" } },
        Refused("V.a");
    a_field_of_a_tagged_variant_is_renamed:
        { #[serde(tag = "is")] enum P { V { a: Text }, W { b: Text } } } { "is": "V", "a": "x" }
        => { #[serde(tag = "is")] enum P { V { b: Text }, W { b: Text } } } { "is": "V", "b": "x" },
        Refused("a");
    a_field_of_an_untagged_variant_is_renamed:
        { #[serde(untagged)] enum P { V { v: u8, a: Text }, W { w: u8 } } } { "v": 1, "a": "x" }
        => { #[serde(untagged)] enum P { V { v: u8, b: Text }, W { w: u8 } } } { "v": 1, "b": "x" },
        Refused("a");
    a_field_is_renamed_in_a_variant_that_contains_another:
        { #[serde(untagged)] enum P { V { id: u8, v: u8, a: Text }, W { id: u8 } } } { "id": 1, "v": 2, "a": "x" }
        => { #[serde(untagged)] enum P { V { id: u8, v: u8, b: Text }, W { id: u8 } } } { "id": 1, "v": 2, "b": "x" },
        Refused("a");
    a_required_field_is_renamed_in_a_variant_that_contains_another:
        { #[serde(untagged)] enum P { V { id: u8, a: u8 }, W { id: u8 } } } { "id": 1, "a": 2 }
        => { #[serde(untagged)] enum P { V { id: u8, b: u8 }, W { id: u8 } } } { "id": 1, "b": 2 },
        Refused("a");
    a_field_of_a_flattened_optional_enum_is_renamed:
        { struct P { id: u8, #[serde(flatten)] n: Option<N> } #[serde(tag = "is")] enum N { V { a: Text }, W } } { "id": 1, "is": "V", "a": "x" }
        => { struct P { id: u8, #[serde(flatten)] n: Option<N> } #[serde(tag = "is")] enum N { V { b: Text }, W } } { "id": 1, "is": "V", "b": "x" },
        Refused("a");
    a_field_of_a_recursive_type_is_renamed:
        { struct P { tree: N } struct N { a: Text, more: Vec<N> } } { "tree": { "a": "x", "more": [] } }
        => { struct P { tree: N } struct N { b: Text, more: Vec<N> } } { "tree": { "b": "x", "more": [] } },
        Refused("tree.a");
}

edits! {
    a_renamed_field_keeps_its_stored_name:
        { struct P { a: Text } } { "a": "x" } => { struct P { #[serde(rename = "a")] b: Text } } { "a": "x" }, Harmless;
    fields_are_added_and_reordered:
        { struct P { a: u8, b: Text } } { "a": 1, "b": "x" } => { struct P { c: Text, b: Text, a: u8 } } { "a": 1, "b": "x" }, Harmless;
    one_object_loses_an_unused_field_and_another_gains_one:
        { struct P { a: Text, n: N } struct N { id: u8 } } { "n": { "id": 1 } }
        => { struct P { n: N } struct N { id: u8, b: Text } } { "n": { "id": 1 } }, Harmless;
    a_field_is_removed_beside_one_that_is_only_read:
        { struct P { a: Text, #[serde(skip_serializing)] b: Text } } {} => { struct P { #[serde(skip_serializing)] b: Text } } {}, Harmless;
    an_untagged_variant_gains_several_fields:
        { #[serde(untagged)] enum P { V { v: u8 }, W { w: u8 } } } { "w": 1 }
        => { #[serde(untagged)] enum P { V { v: u8 }, W { w: u8, a: Text, b: Text, c: Text } } } { "w": 1 }, Harmless;
    untagged_variants_stay_while_a_field_is_added:
        { struct P { n: N } #[serde(untagged)] enum N { V { v: u8, a: Text }, W { w: u8, b: Text } } } { "n": { "w": 1, "b": "x" } }
        => { struct P { n: N, c: Text } #[serde(untagged)] enum N { V { v: u8, a: Text }, W { w: u8, b: Text } } } { "n": { "w": 1, "b": "x" } },
        Harmless;
}

fn seven() -> u8 {
    7
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "required by serde")]
fn in_cents<S: Serializer>(euros: &u32, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_u32(euros * 100)
}

edits! {
    a_field_moves_into_an_existing_object:
        { struct P { a: Text, n: N } struct N { id: u8 } } { "a": "x", "n": { "id": 1 } }
        => { struct P { n: N } struct N { id: u8, a: Text } } { "n": { "id": 1, "a": "x" } },
        BlindSpot("moves into another existing object");
    a_field_is_merged_into_another:
        { struct P { a: Text, b: Text } } { "a": "x" } => { struct P { b: Text } } { "b": "x" },
        BlindSpot("or into another field");
    the_members_of_a_tuple_are_swapped:
        { struct P(u8, u8); } [1, 2] => { struct P(u8, u8); } [2, 1], BlindSpot("swap");
    a_unit_changes:
        { struct P { price: u32 } } { "price": 7 } => { struct P { price: u32 } } { "price": 700 }, BlindSpot("another meaning");
    a_default_changes:
        { struct P { #[serde(default, skip_serializing)] a: u8 } } { "a": 0 } => { struct P { #[serde(default = "seven", skip_serializing)] a: u8 } } { "a": 0 },
        BlindSpot("another default");
    a_list_becomes_a_set:
        { struct P(Vec<u8>); } [2, 1, 1] => { struct P(std::collections::BTreeSet<u8>); } [2, 1], BlindSpot("becomes a set");
    untagged_variants_are_reordered:
        { #[serde(untagged)] enum P { V { a: u8, b: u8 }, W { a: u8 } } } { "a": 1, "b": 2 }
        => { #[serde(untagged)] enum P { W { a: u8 }, V { a: u8, b: u8 } } } { "a": 1, "b": 2 },
        BlindSpot("`untagged`");
    an_untagged_variant_that_contains_another_gains_a_required_field:
        { #[serde(untagged)] enum P { V { id: u8, a: u8 }, W { id: u8 } } } { "id": 1, "a": 2 }
        => { #[serde(untagged)] enum P { V { id: u8, a: u8, b: u8 }, W { id: u8 } } } { "id": 1, "a": 2, "b": 0 },
        BlindSpot("another variant");
    a_flattened_option_gains_a_required_field:
        { struct P { #[serde(flatten)] n: Option<N> } struct N { a: u8 } } { "a": 1 }
        => { struct P { #[serde(flatten)] n: Option<N> } struct N { a: u8, b: u8 } } { "a": 1, "b": 0 },
        BlindSpot("flattened `Option`");
    a_nested_type_gets_serialize_with:
        { struct P { n: N } struct N { price: u32 } } { "n": { "price": 7 } }
        => { struct P { n: N } struct N { #[serde(serialize_with = "in_cents")] price: u32 } } { "n": { "price": 7 } },
        BlindSpot("`serialize_with`");
}

#[test]
fn the_guide_lists_the_blind_spots_that_are_no_single_edit_of_a_payload() {
    assert_listed("across two updates");
    assert_listed("ordering key");
}
