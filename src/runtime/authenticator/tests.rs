//! The TTL, the cache and the limit on wrong secrets, by a clock that the test sets.

use std::net::Ipv4Addr;

use quoring_core::auth::{Change, ROOT};

use super::{
    failures::{FAILURE_WINDOW_MS, MAX_FAILING_ADDRESSES, MAX_WRONG_SECRETS},
    *,
};
use crate::runtime::clock::Source;

const FAR: IpAddr = IpAddr::V4(Ipv4Addr::new(10, 0, 0, 9));

#[derive(Default)]
struct Time(AtomicU64);

impl Source for Time {
    fn wall(&self) -> Timestamp {
        Timestamp(self.elapsed_ms())
    }

    fn elapsed_ms(&self) -> u64 {
        self.0.load(Relaxed)
    }
}

async fn node_with_root() -> (Authenticator, Arc<Time>, Auth, Secret) {
    let (time, mut auth) = (Arc::new(Time::default()), Auth::default());
    let node = Authenticator::new(Clock::of(time.clone()), true);
    let (root, secret) = node.make_secret(ROOT).await.unwrap();
    auth.apply(None, &Change::Enable { secret }, Timestamp(0)).unwrap();
    (node, time, auth, root)
}

#[tokio::test]
async fn tokens_pass_only_within_their_ttl() {
    let (node, time, auth, root) = node_with_root().await;
    assert_eq!(
        node.by_secret_if(node.check_token_ttl(), &auth, root.expose(), FAR).await.err(),
        Some(Denied::Unconfirmed)
    );
    node.confirm(0);
    time.0.store(TOKEN_TTL_MS - 1, Relaxed);
    let caller = node.by_secret_if(node.check_token_ttl(), &auth, root.expose(), FAR).await.unwrap();
    time.0.store(30_000, Relaxed);
    assert_eq!(
        node.by_secret_if(node.check_token_ttl(), &auth, root.expose(), FAR).await.err(),
        Some(Denied::Unconfirmed)
    );
    assert_eq!(node.check_token_ttl().err(), Some(Denied::Unconfirmed));
    assert_eq!(node.renew(&auth, &caller).err(), Some(Denied::Unconfirmed));
    for (ttl_ms, passes) in [(30_001, true), (30_000, false)] {
        node.set_token_ttl(ttl_ms);
        assert_eq!(node.renew(&auth, &caller).is_ok(), passes);
    }
    assert_eq!(quoring_core::config::ClusterSettings::default().token_cache_ttl_ms, TOKEN_TTL_MS);
}

#[tokio::test]
async fn argon2_decides_and_runs_once() {
    let (node, _, auth, root) = node_with_root().await;
    node.confirm(0);
    let mut other_hash = auth.clone();
    Arc::make_mut(other_hash.tokens.get_mut(ROOT).unwrap()).secret.salt[0] ^= 1;
    assert_eq!(
        node.by_secret_if(node.check_token_ttl(), &other_hash, root.expose(), FAR).await.err(),
        Some(Denied::Wrong)
    );
    node.by_secret_if(node.check_token_ttl(), &auth, root.expose(), FAR).await.unwrap();
    let _taken = node.turn_to_hash().await.unwrap();
    node.by_secret_if(node.check_token_ttl(), &auth, root.expose(), FAR).await.unwrap();
    assert_eq!(
        node.by_secret_if(node.check_token_ttl(), &auth, "root-guess", FAR).await.err(),
        Some(Denied::Wrong)
    );
}

#[tokio::test]
async fn the_local_secret_passes_only_from_the_machine() {
    let (node, _, auth, _) = node_with_root().await;
    let local = node.make_local_secret([10, 0, 0, 1].into());
    for from in ["10.0.0.1", "127.0.0.1", "::ffff:127.0.0.1"] {
        node.by_secret_if(node.check_token_ttl(), &auth, local.expose(), from.parse().unwrap())
            .await
            .unwrap();
    }
    node.confirm(0);
    assert_eq!(
        node.by_secret_if(node.check_token_ttl(), &auth, local.expose(), FAR).await.err(),
        Some(Denied::Wrong)
    );
}

#[test]
fn wrong_secrets_are_limited_by_network_and_window() {
    let mut failures = Failures::default();
    let mut record = |from, guess: usize, at| failures.record(from, &Digest::of(guess.to_be_bytes()), at);
    let v6 = |host: usize| IpAddr::V6((1 << 100 | host as u128).into());
    let v4 = |host: usize| IpAddr::V4((host as u32).into());
    assert!((0..MAX_WRONG_SECRETS).all(|guess| record(v6(guess), guess, 0).is_none()));
    assert_eq!(record(v6(999), 999, FAILURE_WINDOW_MS - 7), Some(Duration::from_millis(7)));
    assert_eq!([record(v6(999), 0, 1), record(FAR, 999, 1)], [None, None]);
    assert_eq!(record(v6(999), 999, FAILURE_WINDOW_MS), None);
    let first_refused = (1..10_000).find(|host| record(v4(*host), *host, FAILURE_WINDOW_MS).is_some());
    assert_eq!(first_refused, Some(MAX_FAILING_ADDRESSES + MAX_WRONG_SECRETS));
}
