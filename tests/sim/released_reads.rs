//! A Rust program reads cells and the name index in the forms that releases have promised.

use std::ops::ControlFlow;

use quoring::cluster::{
    replica::{ShardReplica, ShardView},
    router::{
        Consistency, Router, Target,
        across::{
            names::{self, NameSelection},
            scan,
        },
    },
};
use quoring_api::{
    command::{Action, Columns, Command, Query, Write},
    error::Error,
};
use quoring_core::shard::{keys, view::View};
use tokio::time::Instant;

use super::{
    clients::TABLE,
    lease_faults::{grant, leased_write, must, name},
    requests::{COLUMN, cell, put_text},
    rng,
    scenario::{leader, one_shard, play},
    transactions::requests::{op, transact},
};

const ROW: &str = "leased";

/// Returns the debug form of each answer. The idempotency key sends the transaction through the log.
async fn read_in_every_way(router: Router, key: u128, deadline: Instant) -> Result<Vec<String>, Error> {
    let (table, row, consistency) = (TABLE.to_owned(), ROW.to_owned(), Consistency::Linearizable);
    let writes =
        vec![Write { row: row.clone(), ops: vec![op(TABLE, Action::Get { column: COLUMN.into() })] }];
    let whole_row = Query::Row { table: table.clone(), row: row.clone() };
    let page = Query::Columns(Columns { table, row, after: None, values: true, limit: 9, max_bytes: 999 });
    let mut answers = Vec::new();
    for query in [cell(ROW), whole_row, page, Query::Snapshot(writes.clone())] {
        answers.push(format!("{:?}", router.query(Target::Row(ROW), query, consistency, deadline).await?));
    }
    let by_ring =
        scan::page(&router, &scan::Selection::all(TABLE, consistency), None, 9, deadline).await?.rows;
    let by_name =
        names::page(&router, &NameSelection::all(TABLE, consistency), None, 9, deadline).await?.items;
    let decided = transact(&router, writes.clone(), Some(key), deadline).await?.results;
    let written = router.write(Command { writes, idempotency_key: None }, deadline).await?;
    answers.extend([
        format!("{by_ring:?}"),
        format!("{by_name:?}"),
        format!("{decided:?}"),
        format!("{written:?}"),
    ]);
    Ok(answers)
}

#[test]
fn a_lease_leaves_no_trace_in_a_content_type() {
    play("a_lease_leaves_no_trace", 1, &one_shard(3), |world, seed| {
        let lease = grant(world, name(&mut rng(seed, "lease", 0), |_| true))?;
        for (key, content_type) in [(1, None), (2, Some("text/plain".to_owned()))] {
            let mut writes = leased_write(&lease, ROW);
            let Action::Put { value, .. } = &mut writes[0].ops[0].action else { panic!("no put") };
            value.content_type = content_type.clone();
            must(world, "a put", |router, deadline| async move {
                transact(&router, writes, None, deadline).await
            })?;
            for answer in
                must(world, "the reads", move |router, deadline| read_in_every_way(router, key, deadline))?
            {
                assert!(answer.contains(&format!("content_type: {content_type:?}")), "{answer}");
            }
        }
        Ok(())
    });
}

/// Returns the value of a key, as each method of a view gives it.
fn view_in_every_way(view: &ShardView, key: &[u8]) -> Vec<Vec<u8>> {
    let (end, mut values) = ([key, &[0]].concat(), vec![view.get(key).unwrap().unwrap().to_vec()]);
    let mut visit = |_: &[u8], value: &[u8]| {
        values.push(value.to_vec());
        ControlFlow::Continue(())
    };
    view.scan(key, &end, &mut visit).unwrap();
    view.scan_back(key, &end, &mut visit).unwrap();
    assert!(view.probe(key, &end, &mut visit).unwrap());
    values
}

#[test]
fn an_entry_of_the_name_index_shows_no_size_behind_its_header() {
    const VALUE_BYTES: usize = 5_000;
    play("an_entry_shows_no_size", 1, &one_shard(3), |world, _| {
        let map = world.map().unwrap();
        let group = map.arcs().next().unwrap().1.group;
        let place = leader(world, group)?;
        put_text(world, place, ROW, "7".repeat(VALUE_BYTES))?.unwrap();
        let replica = ShardReplica::get(world.nodes[place].headless().unwrap().host(), group).unwrap();
        let reader = replica.reader();

        let cell_key = keys::cell(TABLE, replica.any_shard().partitioner.position(ROW), ROW, COLUMN);
        let entry_key = keys::name(group, TABLE, ROW, COLUMN);
        let cell = reader.get(&cell_key).unwrap().unwrap();
        let header = &cell[..cell.len() - VALUE_BYTES];
        let stored_entry = reader.get(&entry_key).unwrap().unwrap();
        assert_eq!(stored_entry, [header, &(VALUE_BYTES as u64).to_be_bytes()].concat());

        for view in [replica.view().ok(), ShardView::of(reader).ok(), ShardView::bounded(reader).ok()] {
            let view = view.unwrap();
            assert_eq!(view_in_every_way(&view, &entry_key), [header; 4]);
            assert_eq!(view_in_every_way(&view, &cell_key), [&cell[..]; 4]);
        }
        Ok(())
    });
}
