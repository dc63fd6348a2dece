//! The rules of rights and of changes, and their bytes.

use proptest::prelude::*;
use quoring_api::command::Timestamp;

use super::{sample::hash, *};
use crate::fixed_bytes::{check_message, check_variants};

const NOW: Timestamp = Timestamp(1_000);
const BY_ROOT: Option<Credential> = by(TokenId(1));

const fn by(id: TokenId) -> Option<Credential> {
    Some(Credential { id, salt: None })
}

fn enabled() -> Auth {
    let mut auth = Auth::default();
    auth.apply(None, &Change::Enable { secret: hash(1) }, NOW).unwrap();
    auth
}

fn create(name: &str, ttl_ms: Option<u64>) -> Change {
    Change::Create { name: name.into(), rights: Rights::default(), ttl_ms, secret: hash(2) }
}

#[test]
fn changes_have_fixed_bytes() {
    let name = || "t".to_owned();
    check_variants(&[
        (Change::Enable { secret: hash(1) }, "00 | 01*56"),
        (Change::Disable, "01"),
        (create("t", Some(3)), "02 | 01 't' | 00 | 01 03 | 02*56"),
        (Change::Update { name: name(), rights: None, ttl_ms: Some(None) }, "03 | 01 't' | 00 | 01 00"),
        (Change::Rotate { name: name(), secret: hash(1), grace_ms: 2 }, "04 | 01 't' | 01*56 | 02"),
        (Change::Revoke { name: name() }, "05 | 01 't'"),
        (Change::SetLimits { name: name(), limits: Limits::default() }, "06 | 01 't' | 00 00 00 00"),
    ]);
}

/// The expected hash is that of Argon2's reference implementation.
#[test]
fn a_hash_has_fixed_bytes_and_debug_shows_nothing() {
    let secret = Secret::new("a-b", &[0xcd; 32]);
    assert_eq!(secret.expose(), format!("a-b-{}", "cd".repeat(32)));
    assert_eq!(Secret::name_in(secret.expose()), Some("a-b"));
    let hash = SecretHash::new(&Digest::of(secret.expose()), [7; 16]);
    check_message(
        &hash,
        "886ac2f97e490b15 | 07*16 | 5557d8dac806c773be4ce860c8b5dfb96a79a0aeed2462e16c083a98acb11130",
    );
    assert_eq!(format!("{secret:?} {hash:?}"), "Secret(..) SecretHash(..)");
}

#[test]
fn only_a_present_root_token_changes_anything() {
    let mut auth = enabled();
    auth.apply(BY_ROOT, &create("narrow", None), NOW).unwrap();
    assert_eq!(auth.apply(BY_ROOT, &Change::Enable { secret: hash(3) }, NOW), Err(Rejected::Enabled));
    auth.apply(BY_ROOT, &Change::Revoke { name: ROOT.into() }, NOW).unwrap();
    auth.apply(by(TokenId::LOCAL), &Change::Enable { secret: hash(3) }, NOW).unwrap();
    assert_eq!(auth.tokens[ROOT].id, TokenId(3));
    for by in [None, BY_ROOT, by(TokenId(2))] {
        assert_eq!(auth.apply(by, &Change::Disable, NOW), Err(Rejected::NotRoot));
    }
}

#[test]
fn a_stolen_secret_does_not_take_root_back_after_a_rotation() {
    let mut auth = enabled();
    let root = &auth.tokens[ROOT];
    let stolen = Caller::new(root, Some(root.secret.salt)).credential();
    let rotate = |secret| Change::Rotate { name: ROOT.into(), secret, grace_ms: 0 };
    auth.apply(stolen, &rotate(hash(7)), NOW).unwrap();
    assert_eq!(auth.apply(stolen, &rotate(hash(8)), NOW), Err(Rejected::NotRoot));
}

#[test]
fn a_caller_ends_with_its_secret_or_its_token() {
    let mut auth = enabled();
    auth.apply(BY_ROOT, &create("t", Some(100)), NOW).unwrap();
    let callers = [Some(hash(2).salt), None].map(|salt| Caller::new(&auth.tokens["t"], salt));
    let valid = |auth: &Auth, at| callers.each_ref().map(|one| one.renewed(auth, Timestamp(at)).is_some());
    auth.apply(BY_ROOT, &Change::Rotate { name: "t".into(), secret: hash(3), grace_ms: 50 }, NOW).unwrap();
    assert_eq!(valid(&auth, 1_049), [true, true]);
    assert_eq!(valid(&auth, 1_050), [false, true]);
    assert_eq!(valid(&auth, 1_100), [false, false]);
    auth.apply(BY_ROOT, &Change::Revoke { name: "t".into() }, NOW).unwrap();
    auth.apply(BY_ROOT, &create("t", None), NOW).unwrap();
    assert_eq!(valid(&auth, 1_000), [false, false], "the name is another token's");
}

#[test]
fn tokens_are_bounded_and_leave_room_for_root() {
    let mut auth = Auth::default();
    (0..MAX_TOKENS).for_each(|number| auth.apply(None, &create(&number.to_string(), None), NOW).unwrap());
    assert_eq!(auth.apply(None, &create("more", None), NOW), Err(Rejected::Full));
    auth.apply(None, &Change::Enable { secret: hash(1) }, NOW).unwrap();
}

proptest! {
    #[test]
    fn lists_show_what_may_be_listed_and_read(
        grants in prop::collection::vec((r"[ab]{1,2}|[ab]{0,2}\*", any::<bool>()), 0..6),
        row in "[ab*]{1,3}",
    ) {
        let grants = grants.into_iter().map(|(rows, reads)| Grant::Data {
            table: Pattern::all(),
            rows: Pattern::new(rows).unwrap(),
            can: [if reads { DataRight::Read } else { DataRight::List }].into(),
        });
        let rights = Rights::new(grants.collect()).unwrap();
        let may = |right| rights.allows(right, Some("t"), Some(&row));
        let is_visible = rights.visible_rows("t").iter().any(|rows| rows.matches(&row));
        prop_assert_eq!(is_visible, may(DataRight::Read) && may(DataRight::List));
    }
}
