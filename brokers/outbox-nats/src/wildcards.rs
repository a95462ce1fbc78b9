//! A short-lived cache of the wildcard subjects of streams that have passed a check.
//!
//! A publication can choose a new subject for each message. Without the cache, checking each subject would cost two
//! requests.

use parking_lot::Mutex;
use std::time::{Duration, Instant};

const CACHE_TTL: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(crate) struct SafeWildcards(Mutex<Vec<(String, Instant)>>);

impl SafeWildcards {
    pub(crate) fn add(&self, subjects: Vec<String>) {
        let mut all = self.0.lock();
        all.retain(|(pattern, at)| at.elapsed() < CACHE_TTL && !subjects.contains(pattern));
        let patterns = subjects.into_iter().filter(|subject| subject.contains(['*', '>']));
        all.extend(patterns.map(|pattern| (pattern, Instant::now())));
    }

    pub(crate) fn contains(&self, subject: &str) -> bool {
        let all = self.0.lock();
        all.iter().any(|(pattern, at)| at.elapsed() < CACHE_TTL && matches(pattern, subject))
    }
}

fn matches(pattern: &str, subject: &str) -> bool {
    let mut tokens = subject.split('.');
    for expected in pattern.split('.') {
        match tokens.next() {
            Some(_) if expected == ">" => return true,
            Some(token) if expected == "*" || expected == token => {}
            _ => return false,
        }
    }
    tokens.next().is_none()
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_star_matches_one_token_and_an_arrow_the_rest() {
        let matched = |pattern| ["a", "a.b", "a.b.c", "b.b"].map(|subject| super::matches(pattern, subject));
        assert_eq!(matched("a.*"), [false, true, false, false]);
        assert_eq!(matched("a.>"), [false, true, true, false]);
    }
}
