//! Checks the destinations of all publications when a relay starts.

use crate::{
    origin::log,
    panics::catch_async_panic,
    publish::{CHECK_TIMEOUT, DestinationProblem, PublishError},
    router::Router,
};
use std::fmt;
use tokio::time::timeout;

/// Publications whose destinations are missing or could lose messages.
#[derive(Clone, PartialEq, Eq)]
pub struct DestinationErrors(Vec<PublicationProblem>);

/// The id of a publication, and a problem with one of its destinations.
type PublicationProblem = (String, DestinationProblem);

impl DestinationErrors {
    /// The problems, each with the id of the publication. There is at least one.
    pub fn problems(&self) -> &[(String, DestinationProblem)] {
        &self.0
    }
}

impl fmt::Display for DestinationErrors {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the relay can't publish safely:")?;
        // Destinations with the same problem share a line, so that its remedy is printed once.
        let is_same = |(a, x): &PublicationProblem, (b, y): &PublicationProblem| {
            a == b && x.problem == y.problem && x.remedy == y.remedy
        };
        self.0.chunk_by(is_same).try_for_each(|same| match same {
            [(id, problem)] => write!(f, "\n  - publication {id:?}, {problem}"),
            [(id, DestinationProblem { problem, remedy, .. }), ..] => {
                let names: Vec<_> = same.iter().map(|(_, each)| format!("{:?}", each.destination)).collect();
                write!(f, "\n  - publication {id:?}, destinations {}: {problem}; {remedy}", names.join(", "))
            }
            [] => Ok(()),
        })
    }
}

/// Prints the `Display` text, because `main` prints a returned error with `Debug`.
impl fmt::Debug for DestinationErrors {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl std::error::Error for DestinationErrors {}

pub(super) async fn check(router: &Router) -> Result<(), DestinationErrors> {
    let mut problems = Vec::new();
    for (id, publication) in router.publication_entries() {
        let late = |_| Err(PublishError::unavailable(format!("it didn't answer within {CHECK_TIMEOUT:?}")));
        let panicked = |text: Option<String>| {
            Err(PublishError::unavailable(format!("it panicked: {}", text.unwrap_or_default())))
        };
        let check = async { timeout(CHECK_TIMEOUT, publication.check()).await.unwrap_or_else(late) };
        match catch_async_panic(check).await.unwrap_or_else(panicked) {
            Ok(found) => problems.extend(found.into_iter().map(|problem| (id.to_owned(), problem))),
            Err(error @ PublishError::Rejected(_)) => log!(
                warn,
                publication = id,
                %error,
                "the destinations can't be checked; the relay starts, and publishes without a check"
            ),
            // The handlers and the other publications don't need this broker.
            Err(error) => log!(
                warn,
                publication = id,
                %error,
                "the destinations can't be checked; the relay starts, and their events wait until the broker accepts them"
            ),
        }
    }
    if problems.is_empty() { Ok(()) } else { Err(DestinationErrors(problems)) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn destinations_with_the_same_problem_share_a_line() {
        let problem = |destination: &str, remedy: &str| {
            let problem = "it is missing".to_owned();
            let problem = DestinationProblem {
                destination: destination.to_owned(),
                problem,
                remedy: remedy.to_owned(),
            };
            ("broker.orders".to_owned(), problem)
        };
        let errors =
            DestinationErrors(vec![problem("a", "run x"), problem("b", "run x"), problem("c", "run y")]);
        let expected = "the relay can't publish safely:
  - publication \"broker.orders\", destinations \"a\", \"b\": it is missing; run x
  - publication \"broker.orders\", destination \"c\": it is missing; run y";
        assert_eq!(errors.to_string(), expected);
    }
}
