//! Compares the connection limits of a server with what the live relays and their applications can open.

use super::driver;
use sea_orm::DatabaseConnection;
use serde::{Deserialize, Serialize};
use std::{
    cmp::Reverse,
    collections::BTreeMap,
    fmt,
    hash::{BuildHasher, RandomState},
    sync::LazyLock,
};

/// Turns the address of a pool into an id that differs between processes.
static POOL_IDS: LazyLock<RandomState> = LazyLock::new(RandomState::new);

/// The highest connection limit at which a relay shares even a pool that exceeds the limit. The idle connections of such a pool
/// would leave none for the relay.
const SMALL_LIMIT: u32 = 6;

/// The maximum size of a pool, with an id, because several relays of a process can use the same pool.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct PoolSize {
    pub(super) id: u32,
    pub(crate) connections: u32,
}

impl PoolSize {
    /// Returns `None` for SQLite and mocks.
    pub(super) fn of(db: &DatabaseConnection) -> Option<Self> {
        Some(Self { id: Self::id_of(driver::address(db)?), connections: driver::max_connections(db)? })
    }

    #[expect(clippy::cast_possible_truncation, reason = "any part of a hash will do")]
    fn id_of(value: impl std::hash::Hash) -> u32 {
        POOL_IDS.hash_one(value) as u32
    }
}

/// The connections that a relay and its application can open. Each relay stores its demand in its announcement.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ConnectionDemand {
    pub(crate) login: String,
    /// The limit of the login when the relay started. MySQL shows it to no other login.
    pub(crate) login_limit: Option<u32>,
    pub(crate) application: PoolSize,
    /// The pools of the relay and its handlers and the connection for wake-ups, in this order, even while they aren't used.
    pub(crate) added: Vec<PoolSize>,
    /// Whether the added pools have default sizes, so that they are given up if they don't fit.
    pub(crate) is_default: bool,
    /// Whether a state from `state_with` has the handlers' pool, which then stays in use.
    #[serde(default)]
    pub(crate) state_has_own_pool: bool,
    /// Whether such a state has the application's pool, because the process started during a shortage.
    #[serde(default)]
    pub(crate) state_shares: bool,
}

/// What runs on the application's pool, because the server has too few connections.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Sharing {
    Nothing,
    /// The relay keeps its connections, so that renewals and heartbeats don't queue behind handlers.
    Handlers,
    All,
}

impl Sharing {
    pub(crate) fn consequence(self) -> &'static str {
        match self {
            Self::Nothing => "requests can fail under load, unless a pooler limits the connections",
            Self::Handlers => {
                "handlers share the application's pool, so in a backlog requests wait, and can time out"
            }
            Self::All => {
                "the relay and its handlers share the application's pool, so in a backlog requests can time out, and effects can \
                 repeat because leases expire"
            }
        }
    }
}

impl ConnectionDemand {
    /// The demand of a relay that runs on `db`. Returns `None` for SQLite and mocks.
    pub(crate) fn of(db: &DatabaseConnection) -> Option<Self> {
        let (login, application) = (driver::login(db)?, PoolSize::of(db)?);
        Some(Self {
            login,
            login_limit: None,
            application,
            added: Vec::new(),
            is_default: false,
            state_has_own_pool: false,
            state_shares: false,
        })
    }

    /// Adds the connection outside the pools on which the process receives wake-ups, unless it is counted already.
    pub(super) fn add_connection_for_wakeups(&mut self) {
        let connection = PoolSize { id: PoolSize::id_of(("wake-ups", self.application.id)), connections: 1 };
        if !self.added.contains(&connection) {
            self.added.push(connection);
        }
    }

    /// Estimates the demand of a relay whose release announces none, by assuming that it is a replica of this service.
    pub(crate) fn replicated_as(&self, relay: &str) -> Self {
        let copy = |pool: &PoolSize| PoolSize { id: PoolSize::id_of((relay, pool.id)), ..*pool };
        Self {
            application: copy(&self.application),
            added: self.added.iter().map(copy).collect(),
            ..self.clone()
        }
    }

    /// The added pools that stay in use while handlers share the application's pool.
    fn kept(&self) -> impl Iterator<Item = &PoolSize> {
        self.added.iter().take(if self.is_default {
            1 + usize::from(self.state_has_own_pool)
        } else {
            usize::MAX
        })
    }

    pub(super) fn receives_wakeups(&self) -> bool {
        self.added.len() > 2
    }

    /// The most connections that the process can open.
    pub(super) fn maximum(&self) -> u32 {
        sum(self.added.iter().chain([&self.application])).1
    }

    /// Whether the connections of this process count towards a limit of the `other` one.
    pub(crate) fn counts_for(&self, other: &Self, scope: LimitScope) -> bool {
        scope != LimitScope::Login || self.login == other.login
    }

    /// Advises the `concurrency` at which handlers take no more of the application's pool than they would have of their own.
    pub(crate) fn advice_on_concurrency(&self) -> String {
        let handlers = self.added.get(1).map_or(1, |pool| pool.connections);
        let calls = handlers.min(self.application.connections.saturating_sub(1)).max(1);
        format!(
            "if handlers query the database, set `concurrency` to {calls} or less (for all relays and consumers of a process together)"
        )
    }

    /// Whether a relay with this demand shares the application's pool during a shortage. An application whose pool alone exceeds
    /// the limit gains nothing by that.
    pub(crate) fn yields_to(&self, shortage: &Shortage) -> bool {
        let allowed = shortage.limit.allowed;
        self.is_default && (self.application.connections <= allowed || allowed <= SMALL_LIMIT)
    }
}

/// What a connection limit applies to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LimitScope {
    Server,
    Database,
    Login,
}

/// A connection limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ConnectionLimit {
    pub(crate) scope: LimitScope,
    pub(crate) allowed: u32,
    /// The sessions that count towards the limit, and belong to no process with a relay.
    pub(crate) other_clients: u32,
}

/// A limit that is lower than the connections that can be opened.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Shortage {
    limit: ConnectionLimit,
    login: String,
    /// The number of application pools, usually one per process.
    pools: usize,
    applications: u32,
    relays: u32,
    /// What relays with default pools have to give up.
    pub(crate) sharing: Sharing,
}

impl Shortage {
    /// Returns the tightest limit that `own` and the `others` can exceed together.
    pub(crate) fn find(
        limits: &[ConnectionLimit],
        own: &ConnectionDemand,
        others: &[ConnectionDemand],
    ) -> Option<Self> {
        let shortages = limits.iter().map(|limit| Self::under(*limit, own, others));
        shortages
            .filter(|shortage| shortage.total() > shortage.limit.allowed)
            .min_by_key(|shortage| (Reverse(shortage.sharing), shortage.limit.allowed))
    }

    fn under(limit: ConnectionLimit, own: &ConnectionDemand, others: &[ConnectionDemand]) -> Self {
        let counts = |other: &&ConnectionDemand| other.counts_for(own, limit.scope);
        let all = || others.iter().filter(counts).chain([own]);
        let (pools, applications) = sum(all().map(|demand| &demand.application));
        let (_, relays) = sum(all().flat_map(|demand| &demand.added));
        let (_, kept) = sum(all().flat_map(ConnectionDemand::kept));
        let needed = applications.saturating_add(kept).saturating_add(limit.other_clients);
        let sharing = if needed <= limit.allowed { Sharing::Handlers } else { Sharing::All };
        Self { limit, login: own.login.clone(), pools, applications, relays, sharing }
    }

    fn total(&self) -> u32 {
        self.applications.saturating_add(self.relays).saturating_add(self.limit.other_clients)
    }
}

/// Returns the number of distinct pools, and their connections.
fn sum<'a>(pools: impl Iterator<Item = &'a PoolSize>) -> (usize, u32) {
    let distinct: BTreeMap<_, _> = pools.map(|pool| (pool.id, pool.connections)).collect();
    (distinct.len(), distinct.into_values().fold(0, u32::saturating_add))
}

impl fmt::Display for Shortage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { limit, login, pools, applications, relays, .. } = self;
        match limit.scope {
            LimitScope::Server => f.write_str("the server")?,
            LimitScope::Database => f.write_str("the database")?,
            LimitScope::Login => write!(f, "the login {login:?}")?,
        }
        write!(
            f,
            " allows {} connections, but up to {} can be open: {applications} in ",
            limit.allowed,
            self.total()
        )?;
        match pools {
            1 => f.write_str("the application's pool")?,
            _ => write!(f, "the pools of {pools} applications")?,
        }
        write!(f, ", {relays} for relays and their handlers")?;
        if limit.other_clients > 0 {
            write!(f, ", {} of other clients", limit.other_clients)?;
        }
        if applications.saturating_add(limit.other_clients) > limit.allowed {
            f.write_str(". Even without relays, the server can refuse connections")?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn process(id: u32, login: &str, pool: u32) -> ConnectionDemand {
        ConnectionDemand {
            login: login.to_owned(),
            login_limit: None,
            application: PoolSize { id, connections: pool },
            added: vec![
                PoolSize { id: id + 1_000, connections: 2 },
                PoolSize { id: id + 2_000, connections: 7 },
            ],
            is_default: true,
            state_has_own_pool: false,
            state_shares: false,
        }
    }

    fn shortage(
        scope: LimitScope,
        allowed: u32,
        other_clients: u32,
        others: &[ConnectionDemand],
    ) -> Option<Shortage> {
        Shortage::find(&[ConnectionLimit { scope, allowed, other_clients }], &process(0, "shop", 10), others)
    }

    #[test]
    fn five_replicas_fit_a_default_server_and_six_do_not() {
        let replicas: Vec<_> = (0..6).map(|id| process(id, "shop", 10)).collect();
        assert_eq!(shortage(LimitScope::Server, 97, 0, &replicas[..5]), None);
        assert_eq!(
            shortage(LimitScope::Server, 97, 0, &replicas).unwrap().to_string(),
            "the server allows 97 connections, but up to 114 can be open: 60 in the pools of 6 applications, 54 for relays and \
             their handlers"
        );
    }

    #[test]
    fn eight_replicas_keep_the_connections_of_their_relays_and_nine_do_not() {
        let mut replicas: Vec<_> = (0..9).map(|id| process(id, "shop", 10)).collect();
        let sharing = |replicas: &[_]| shortage(LimitScope::Server, 97, 0, replicas).unwrap().sharing;
        assert_eq!([sharing(&replicas[..8]), sharing(&replicas)], [Sharing::Handlers, Sharing::All]);
        replicas[1].state_has_own_pool = true;
        assert_eq!(sharing(&replicas[..8]), Sharing::All);
    }

    #[test]
    fn the_limit_of_a_login_counts_only_its_own_relays() {
        let worker = [process(1, "worker", 10)];
        assert_eq!(shortage(LimitScope::Login, 19, 0, &worker), None);
        assert!(shortage(LimitScope::Database, 37, 0, &worker).is_some());
    }

    #[test]
    fn sessions_of_other_clients_count() {
        assert!(
            shortage(LimitScope::Server, 100, 91, &[])
                .unwrap()
                .to_string()
                .ends_with("can refuse connections")
        );
        assert_eq!(shortage(LimitScope::Server, 100, 81, &[]), None);
        assert!(
            shortage(LimitScope::Server, 100, 82, &[]).unwrap().to_string().ends_with("82 of other clients")
        );
    }

    #[test]
    fn only_default_pools_are_given_up_and_only_if_that_helps() {
        let yields = |demand: &ConnectionDemand, allowed| {
            demand.yields_to(&shortage(LimitScope::Login, allowed, 0, &[]).unwrap())
        };
        let own = process(0, "shop", 10);
        assert_eq!([10, 9, SMALL_LIMIT].map(|allowed| yields(&own, allowed)), [true, false, true]);
        assert!(!yields(&ConnectionDemand { is_default: false, ..own }, 10));
    }
}
