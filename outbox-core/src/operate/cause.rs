//! Reduces an error to its cause, by masking the parts that differ from event to event.
//!
//! Operators skip whole groups, so two causes in one group are worse than one cause in two. Plain words therefore stay,
//! even in quotes, where they often name a field or a constraint.

use crate::row::last_error::without_tenant;
use std::collections::BTreeSet;

/// The replacement of a variable part.
pub(super) const MASK: char = '*';

/// The longest cause, which is a part of links.
const MAX_CAUSE_BYTES: usize = 500;

/// The most values of one mask that operators see. With so few, they are probably statuses, and not ids.
const MAX_SHOWN_VALUES: usize = 3;

/// The words after which three digits are a status, and not an id.
const BEFORE_STATUS: [&str; 12] = [
    "answered",
    "code",
    "error",
    "http",
    "http/1.0",
    "http/1.1",
    "http/2",
    "responded",
    "responded with",
    "returned",
    "smtp",
    "status",
];

/// The words after which a name such as `address_line1` isn't an id.
const BEFORE_NAME: [&str; 6] = ["column", "constraint", "field", "for key", "relation", "table"];

/// Returns an error on one line, with `*` for each number, id, address and URL: `no such order *`. The result is never empty.
pub fn cause_of(error: &str) -> String {
    let mut rest = without_tenant(error);
    let mut cause = String::new();
    while let Some(first) = rest.chars().next().filter(|_| cause.len() < MAX_CAUSE_BYTES) {
        let token = first_token(rest);
        if token.is_empty() {
            if !first.is_whitespace() && !first.is_control() {
                cause.push(first);
            } else if !cause.is_empty() && !cause.ends_with(' ') {
                cause.push(' ');
            }
        } else if is_variable(token) && !is_status_or_name(token, &cause) {
            // A list, or a date with its time, is one value.
            match cause.trim_end_matches([' ', ',']) {
                before if before.ends_with(MASK) => cause.truncate(before.len()),
                _ => cause.push(MASK),
            }
        } else {
            cause.push_str(token);
        }
        rest = &rest[token.len().max(first.len_utf8())..];
    }
    // An IPv6 address has brackets before its port.
    let cause = cause[..cause.floor_char_boundary(MAX_CAUSE_BYTES)].trim_end().replace("[*]*", "*");
    if cause.is_empty() { MASK.to_string() } else { cause }
}

/// The values that each mask of one cause stands for, up to one more than are shown.
#[derive(Clone, Debug, Default)]
pub struct MaskValues(Vec<BTreeSet<String>>);

impl MaskValues {
    /// Adds the values in an error that has this cause.
    pub fn add(&mut self, cause: &str, error: &str) {
        let words = without_tenant(error).split(|c: char| c.is_whitespace() || c.is_control());
        let error = words.filter(|word| !word.is_empty()).collect::<Vec<_>>().join(" ");
        let fixed: Vec<_> = cause.split(MASK).collect();
        self.0.resize_with(fixed.len() - 1, BTreeSet::new);
        let mut rest = error.trim_prefix(fixed[0]);
        for (index, (values, text)) in self.0.iter_mut().zip(&fixed[1..]).enumerate() {
            let found = if index + 2 == fixed.len() { rest.rsplit_once(text) } else { rest.split_once(text) };
            let value;
            (value, rest) = found.unwrap_or((rest, ""));
            if values.len() <= MAX_SHOWN_VALUES {
                values.insert(value[..value.floor_char_boundary(MAX_CAUSE_BYTES)].to_owned());
            }
        }
    }

    /// Returns the cause with the values of each mask that has at most three: `webhook * failed: {404, 503}`. Returns `None` if
    /// no mask has so few.
    pub fn fill(&self, cause: &str) -> Option<String> {
        let mut fixed = cause.split(MASK);
        let mut filled = fixed.next()?.to_owned();
        for (values, text) in self.0.iter().zip(fixed) {
            match &values.iter().map(String::as_str).collect::<Vec<_>>()[..] {
                values if values.len() > MAX_SHOWN_VALUES => filled.push(MASK),
                // The error has several asterisks of its own, and the last one stands for all.
                [""] => {}
                values => filled.extend(["{", &values.join(", "), "}"]),
            }
            filled.push_str(text);
        }
        self.0.iter().any(|values| values.len() <= MAX_SHOWN_VALUES).then_some(filled)
    }
}

/// Returns the word, number, path, address or URL at the start of a text, without the punctuation after it.
fn first_token(text: &str) -> &str {
    if text.starts_with('\'') {
        return "";
    }
    // Scripts from Thai on can lack spaces between their words.
    let is_part = |c: char| (c.is_alphanumeric() && c < '\u{e00}') || "_-.:/\\@+%#~'".contains(c);
    let mut end = text.find(|c| !is_part(c));
    if text[..end.unwrap_or(text.len())].contains("://") {
        end = text.find(|c: char| c.is_whitespace() || "\"`<>".contains(c));
    } else if let Some((value, word)) = text[..end.unwrap_or(text.len())].rsplit_once(':')
        && !word.chars().all(|c| c.is_ascii_hexdigit())
        && !is_variable(word)
    {
        // As in `7:timeout`, but not in an IPv6 address.
        end = Some(value.len());
    }
    text[..end.unwrap_or(text.len())].trim_end_matches(['.', ':', ',', ';', ')', ']', '\''])
}

fn is_variable(token: &str) -> bool {
    // A hash, or an id such as `cus_NffrFeUfNV`, can lack digits by chance.
    let is_hexadecimal = token.len() >= 8 && token.chars().all(|c| c.is_ascii_hexdigit());
    let is_prefixed_id = token.rsplit_once('_').is_some_and(|(prefix, id)| {
        id.len() >= 8
            && id.chars().all(char::is_alphabetic)
            && id.contains(char::is_uppercase)
            && !prefix.contains(char::is_uppercase)
    });
    token.contains(|c: char| c.is_ascii_digit() || c == '@')
        || token.contains("://")
        || is_hexadecimal
        || is_prefixed_id
}

fn is_status_or_name(token: &str, before: &str) -> bool {
    let before = before.trim_end_matches([' ', ':', '=', '(', '"', '\'', '`']).to_ascii_lowercase();
    let follows = |words: &[&str]| words.iter().any(|word| before.ends_with(word));
    if token.len() == 3 && matches!(token.parse(), Ok(100..600_u16)) {
        return before.is_empty() || follows(&BEFORE_STATUS);
    }
    let is_identifier = token.starts_with(char::is_alphabetic) && !token.contains(['-', '@', ':']);
    is_identifier && (token.starts_with("HTTP/") || follows(&BEFORE_NAME))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn variable_parts_are_masked_and_words_and_statuses_stay() {
        for (error, cause) in [
            ("no such order 404", "no such order *"),
            ("balance -1,204.50 at 2026-01-02 03:04:05.", "balance * at *."),
            ("items [1, 22, 333] of 'cus_NffrFeUfNV' in deadbeef", "items [*] of '*' in *"),
            ("550 <o'neil+x@münchen.example>: mailbox full", "550 <*>: mailbox full"),
            ("HTTP/1.1 503, gateway returned 402", "HTTP/1.1 503, gateway returned 402"),
            ("constraint \"line1_check\" at column 7", "constraint \"line1_check\" at column *"),
            ("order 7:card_declined from fe80::abcd", "order *:card_declined from *"),
            ("url (https://a.example/b?c=d,e&f): timed out", "url (*): timed out"),
            ("can't reach [2001:db8::1]:25 or 192.0.2.7:25", "can't reach * or *"),
            ("it answered 503 [tenant \"acme\" of hooks.call]", "it answered 503"),
            ("HTTP 429 for id=429", "HTTP 429 for id=*"),
            ("violates \"orders_customer_fkey\"", "violates \"orders_customer_fkey\""),
            (" failed\r\n\nCaused by:\n\tno stock\n", "failed Caused by: no stock"),
            ("订单17不存在", "订单*不存在"),
            ("", "*"),
        ] {
            assert_eq!(cause_of(error), cause);
        }
        assert_eq!(cause_of(&"é".repeat(2_000)).len(), MAX_CAUSE_BYTES);
    }

    #[test]
    fn a_mask_with_few_values_shows_them() {
        for (errors, expected) in [
            (
                &["order 1: 404", "order 2: 503", "order 3: 404", "order\n4: 410"][..],
                Some("order *: {404, 410, 503}"),
            ),
            (&["can't reach 192.0.2.7:25."], Some("can't reach {192.0.2.7:25}.")),
            (&["card **** 4242 declined"], Some("card {**** 4242} declined")),
            (&["no 1", "no 2", "no 3", "no 4"], None),
            (&["no stock"], None),
        ] {
            let (cause, mut values) = (cause_of(errors[0]), MaskValues::default());
            for error in errors {
                values.add(&cause, error);
            }
            assert_eq!(values.fill(&cause).as_deref(), expected);
        }
    }
}
