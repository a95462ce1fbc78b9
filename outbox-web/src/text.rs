//! Numbers, durations and payloads as text.

pub(crate) use outbox_core::spi::span;

/// Formats a number with thousands separators: 1,234.
pub(crate) fn number(n: u64) -> String {
    let digits = n.to_string();
    let mut text = String::new();
    for (index, digit) in digits.chars().enumerate() {
        if index > 0 && (digits.len() - index).is_multiple_of(3) {
            text.push(',');
        }
        text.push(digit);
    }
    text
}

/// Formats a count, with a plus sign if it is incomplete: 10,000+.
pub(crate) fn at_least(n: u64, is_complete: bool) -> String {
    number(n) + if is_complete { "" } else { "+" }
}

/// Formats a count with its noun: 1 event, 2 events.
pub(crate) fn plural(n: u64, noun: &str) -> String {
    counted(n, true, noun)
}

/// Formats a possibly incomplete count with its noun: 10,000+ events.
pub(crate) fn counted(n: u64, is_complete: bool, noun: &str) -> String {
    format!("{} {noun}{}", at_least(n, is_complete), if n == 1 { "" } else { "s" })
}

/// Returns the text with its first letter in upper case.
pub(crate) fn capitalized(text: &str) -> String {
    let mut letters = text.chars();
    letters.next().into_iter().flat_map(char::to_uppercase).chain(letters).collect()
}

/// Pretty-prints JSON without changing its numbers, strings or key order. In invalid JSON, too, only white space
/// changes.
pub(crate) fn indented(json: &str) -> String {
    let mut text = String::with_capacity(json.len() * 2);
    let mut depth = 0_usize;
    let mut in_text = false;
    let mut escaped = false;
    let line = |text: &mut String, depth: usize| {
        text.push('\n');
        text.extend(std::iter::repeat_n("  ", depth.min(40)));
    };
    let mut characters = json.chars().peekable();
    while let Some(c) = characters.next() {
        if in_text {
            text.push(c);
            in_text = escaped || c != '"';
            escaped = !escaped && c == '\\';
            continue;
        }
        match c {
            '"' => {
                in_text = true;
                text.push(c);
            }
            '{' | '[' => {
                text.push(c);
                while characters.next_if(|next| next.is_whitespace()).is_some() {}
                if let Some(end) = characters.next_if(|next| matches!(next, '}' | ']')) {
                    text.push(end);
                } else {
                    depth += 1;
                    line(&mut text, depth);
                }
            }
            '}' | ']' => {
                depth = depth.saturating_sub(1);
                line(&mut text, depth);
                text.push(c);
            }
            ',' => {
                text.push(c);
                line(&mut text, depth);
            }
            ':' => text.push_str(": "),
            c if c.is_whitespace() => {}
            c => text.push(c),
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn thousands_are_separated() {
        assert_eq!([0, 999, 1_000, 1_234_567].map(number), ["0", "999", "1,000", "1,234,567"]);
    }

    #[test]
    fn a_payload_keeps_its_digits_and_its_order() {
        let payload = r#"{"z":1.10,"a":9007199254740993, "t":"a,b:{\"}\\","n":[ ],"o":{"x":[1,2]}}"#;
        let expected = "{\n  \"z\": 1.10,\n  \"a\": 9007199254740993,\n  \"t\": \"a,b:{\\\"}\\\\\",\n  \"n\": [],\n  \"o\": {\n    \"x\": [\n      1,\n      2\n    ]\n  }\n}";
        assert_eq!(indented(payload), expected);
    }
}
