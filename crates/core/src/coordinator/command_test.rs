//! The encoding of commands and replies in the log of group 0.

use super::*;
use crate::{
    fixed_bytes::check_variants,
    ring::map::sample::{self, CLUSTER, CLUSTER_ID, COORDINATORS, SETTINGS, SHARD},
};

#[test]
fn commands_have_fixed_bytes() {
    let id = || WorkerId::try_from("w2".to_owned()).unwrap();
    let expected_members = || BTreeSet::from([NodeId(1), NodeId(2)]);
    let found = Command::Bootstrap {
        restore: false,
        cluster: CLUSTER_ID,
        settings: sample::settings(),
        coordinators: sample::coordinators(),
    };
    let join = Command::Join {
        id: id(),
        store: sample::store(2),
        addr: "w:2".into(),
        zone: Some("z".into()),
        node: Some(NodeId(2)),
        replace: Some(Epoch(3)),
        incarnation: Incarnation { id: 4, durable_seq: 5 },
    };
    check_variants(&[
        (found, &format!("00 | {CLUSTER} | {SETTINGS} | {COORDINATORS} | 00")),
        (join, "01 | 02 'w2' | 10 52*16 | 03 'w:2' | 01 01 'z' | 01 02 | 01 03 | 04 05"),
        (
            Command::Ping { id: id(), addr: "w:2".into(), forget: vec![id()] },
            "02 | 02 'w2' | 03 'w:2' | 01 02 'w2'",
        ),
        (
            Command::Place { epoch: Epoch(3), shards: vec![(Position(300), sample::shard())] },
            &format!("03 | 03 | 01 | ac02 {SHARD}"),
        ),
        (Command::MarkInitialized { groups: vec![GroupId(3)] }, "04 | 01 03"),
        (Command::Drain { worker: id(), draining: true, epoch: Epoch(3) }, "05 | 02 'w2' | 01 | 03"),
        (Command::Remove { worker: id(), epoch: Epoch(3) }, "06 | 02 'w2' | 03"),
        (
            Command::AddCoordinator {
                addr: "c:1".into(),
                store: sample::store(1),
                expected_members: expected_members(),
            },
            "07 | 03 'c:1' | 10 51*16 | 02 01 02",
        ),
        (
            Command::RemoveCoordinator { node: NodeId(3), expected_members: expected_members() },
            "08 | 03 | 02 01 02",
        ),
        (Command::Split { epoch: Epoch(3), group: GroupId(4), at: Position(300) }, "09 | 03 | 04 | ac02"),
        (
            Command::MoveCoordinator { node: NodeId(1), store: sample::store(1), addr: "c:2".into() },
            "0a | 01 | 10 51*16 | 03 'c:2'",
        ),
        (
            Command::Auth {
                by: Some(Credential { id: TokenId(2), salt: Some([3; 16]) }),
                change: Change::Disable,
            },
            "0b | 01 02 01 03*16 | 01",
        ),
        (Command::RecordUses { uses: [(TokenId(2), Timestamp(3))].into() }, "0c | 01 02 03"),
        (Command::Backup(backups::Change::Cancel("a".into())), "0d | 03 01 'a'"),
        (
            Command::Refound { base: Epoch(5), map: Box::new(sample::map()) },
            &format!("0e | 05 | {}", sample::map_text()),
        ),
        (
            Command::Mend(Mend { epoch: Epoch(3), given_up: [].into(), shards: vec![], remove: [].into() }),
            "0f | 03 | 00 00 00",
        ),
        (Command::Restore { backup: 3, step: Step::Open }, "10 | 03 | 02"),
        (
            Command::ChangeSettings(Box::new(SettingsChange {
                revision: 3,
                settings: sample::settings(),
                auth: Some((None, Change::Disable)),
            })),
            &format!("11 | 03 | {SETTINGS} | 01 00 01"),
        ),
        (
            Command::RaiseVersion { to: ClusterVersion(3), supported_by: expected_members() },
            "12 | 03 | 02 01 02",
        ),
        (Command::Verify(Event::Start), "13 | 01"),
        (Command::Batch { epoch: Epoch(3), orders: vec![Order::Drain(id())] }, "14 | 03 | 01 02 02 'w2'"),
        (Command::Merge(MergeEvent::Abort(Epoch(3))), "15 | 02 03"),
    ]);
    check_variants(&[
        (Order::Undrain(id()), "00 | 02 'w2'"),
        (Order::Remove(id()), "01 | 02 'w2'"),
        (Order::Drain(id()), "02 | 02 'w2'"),
        (Order::Split(GroupId(4), Some(Position(300))), "03 | 04 | 01 ac02"),
        (Order::AddCoordinator("c:1".into(), Some(sample::store(1))), "04 | 03 'c:1' | 01 10 51*16"),
        (Order::RemoveCoordinator("1".into()), "05 | 01 '1'"),
        (Order::Merge(GroupId(4)), "06 | 04"),
    ]);
}

#[test]
fn replies_have_fixed_bytes() {
    check_variants(&[
        (Reply::Done { epoch: Epoch(3) }, "00 | 03"),
        (
            Reply::Joined { node: NodeId(2), cluster: CLUSTER_ID, epoch: Epoch(3) },
            &format!("01 | 02 | {CLUSTER} | 03"),
        ),
        (Reply::Refused("x".into()), "02 | 01 'x'"),
        (Reply::NotFound("x".into()), "03 | 01 'x'"),
        (Reply::Split { shard: GroupId(4), epoch: Epoch(3) }, "04 | 04 | 03"),
        (Reply::RolledBack { durable_seq: 300 }, "05 | ac02"),
    ]);
}
