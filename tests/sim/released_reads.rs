//! A Rust program gets a leased cell from the router as it was written, however the program reads it.

use quoring::cluster::router::{
    Consistency, Router, Target,
    across::{
        names::{self, NameSelection},
        scan,
    },
};
use quoring_api::{
    command::{Action, Columns, Command, Query, Write},
    error::Error,
};
use tokio::time::Instant;

use super::{
    clients::TABLE,
    lease_faults::{grant, leased_write, must, name},
    requests::{COLUMN, cell},
    rng,
    scenario::{one_shard, play},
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
