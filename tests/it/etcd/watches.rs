//! The streams of watches: ids, filters, progress, and clients that fall behind.

use std::collections::BTreeMap;

use quoring_etcd::*;

use super::{client::*, site::*};

/// Asks for progress. Returns the reported revision, and the events before the report by watch.
async fn until_progress(stream: &mut Stream) -> (i64, BTreeMap<i64, Vec<Event>>) {
    stream.order(WatchOrder::Progress(()));
    let mut events = BTreeMap::<_, Vec<_>>::new();
    loop {
        let notice = stream.notice().await.unwrap();
        assert!(!notice.canceled, "{notice:?}");
        if notice.watch_id == -1 {
            return (revision(&notice.header), events);
        }
        events.entry(notice.watch_id).or_default().extend(notice.events);
    }
}

#[tokio::test]
async fn a_stream_carries_many_watches_with_their_options() {
    let (_cluster, etcd) = keyspace("watches").await;
    let mut stream = etcd.open("Watch/Watch").await.unwrap();
    let creations = [
        (WatchCreateRequest { prev_kv: true, key: bytes("a"), ..Default::default() }, 0),
        (WatchCreateRequest { filters: vec![0], watch_id: 7, ..watch_of("a", 0) }, 7),
        (WatchCreateRequest { watch_id: 7, ..watch_of("a", 0) }, -1),
        (WatchCreateRequest { range_end: bytes("a"), ..watch_of("b", 0) }, -1),
        (watch_of(&"k".repeat(5_000), 0), -1),
        (WatchCreateRequest { filters: vec![1], ..watch_of("a", 3) }, 1),
    ];
    creations.iter().for_each(|(request, _)| stream.order(WatchOrder::Create(request.clone())));
    for (_, id) in creations {
        let it = stream.notice().await.unwrap();
        assert_eq!(
            (it.watch_id, it.created, it.canceled, it.cancel_reason.is_empty()),
            (id, true, id < 0, id >= 0)
        );
    }
    etcd.put("a", "1").await.unwrap();
    etcd.put("ab", "2").await.unwrap();
    etcd.delete("a").await.unwrap();
    etcd.put("unwatched", "").await.unwrap();
    let (a, created) = (kv("a", "1", [2, 2, 1]), |kv| Event { kind: 0, kv: Some(kv), prev_kv: None });
    let events = [
        (0, vec![created(a.clone()), Event { prev_kv: Some(a), ..deleted("a", 4) }]),
        (1, vec![created(kv("ab", "2", [3, 3, 1]))]),
        (7, vec![deleted("a", 4), deleted("ab", 4)]),
    ];
    assert_eq!(until_progress(&mut stream).await, (5, events.into()));

    stream.order(WatchOrder::Cancel(WatchCancelRequest { watch_id: 0 }));
    stream.finish();
    assert_eq!(
        stream.notice().await.map(|it| (it.watch_id, it.canceled, it.compact_revision)),
        Ok((0, true, 0))
    );
    etcd.put("a", "").await.unwrap();
    assert_eq!(stream.notice().await.map(|it| (it.watch_id, revisions(&it.events))), Ok((1, vec![6])));

    etcd.compact(4).await.unwrap();
    let lost = etcd.watch(watch_of("", 3)).await.unwrap().notice().await.unwrap();
    assert_eq!((lost.canceled, lost.compact_revision, lost.events), (true, 4, vec![]));
    assert_eq!(revisions(&etcd.watch(watch_of("", 4)).await.unwrap().events(4).await), [4, 4, 5, 6]);
}

#[tokio::test]
async fn a_quiet_watch_gets_reports_under_its_own_id() {
    let (_cluster, etcd) = keyspace("reports").await;
    let mut stream = etcd.watch(watch_of("quiet", 0)).await.unwrap();
    let at = etcd.put("other", "").await.unwrap();
    stream.order(WatchOrder::Create(WatchCreateRequest { progress_notify: true, ..watch_of("quiet", 0) }));
    assert!(stream.notice().await.unwrap().created);
    let report = stream.notice().await.unwrap();
    assert_eq!(revision(&report.header), at);
    assert_eq!(report, WatchResponse { header: report.header.clone(), watch_id: 1, ..Default::default() });
}

#[tokio::test]
async fn a_client_that_stops_reading_holds_up_nobody_and_gets_no_gap() {
    let (cluster, etcd) = keyspace("laggard").await;
    let neighbor = client_of(&cluster, 0, "punctual").await;
    let watch = async |etcd: &Etcd| etcd.watch(watch_of("", 0)).await.unwrap();
    let (mut late, mut lost, mut punctual) = (watch(&etcd).await, watch(&etcd).await, watch(&neighbor).await);
    // These are more events than a node caches for a keyspace.
    let last = 32;
    for at in 2..=last {
        etcd.put("k", vec![0; 400 << 10]).await.unwrap();
        neighbor.put("k", "").await.unwrap();
        assert_eq!(revisions(&punctual.events(1).await), [at]);
    }
    late.order(WatchOrder::Create(watch_of("k", 30)));
    let (reported, events) = until_progress(&mut late).await;
    assert_eq!(
        (reported, revisions(&events[&0]), revisions(&events[&1])),
        (last, (2..=last).collect(), (30..=last).collect())
    );

    // A running watch may read compacted history until the sweep, for which a physical compaction waits.
    let compaction = quoring_etcd::CompactionRequest { revision: last, physical: true };
    let () = etcd.call("KV/Compact", &compaction).await.unwrap();
    let mut next = 2;
    let end = loop {
        // The compaction may cut a message off, and a client then resumes.
        let Ok(notice) = lost.notice().await else {
            lost = etcd.watch(watch_of("", next)).await.unwrap();
            continue;
        };
        for at in revisions(&notice.events) {
            assert!(at == next && at < last, "{at} instead of {next}");
            next += 1;
        }
        if notice.canceled {
            break notice;
        }
    };
    assert_eq!(end.compact_revision, last);
}

#[tokio::test]
async fn a_watch_beyond_the_limit_of_its_stream_is_refused_alone() {
    let (_cluster, etcd) = keyspace("many-watches").await;
    let mut stream = etcd.watch(watch_of("first", 0)).await.unwrap();
    let request = WatchRequest { order: Some(WatchOrder::Create(watch_of("other", 0))) };
    stream.send_raw(framed(&prost::Message::encode_to_vec(&request)).repeat(100_000).into());
    for id in 1..100_000 {
        assert_eq!(stream.notice().await.unwrap().watch_id, id);
    }
    let refused = stream.notice().await.unwrap();
    assert!(refused.canceled && refused.cancel_reason.contains("100000"), "{refused:?}");
    etcd.put("first", "").await.unwrap();
    assert_eq!(revisions(&stream.events(1).await), [2]);
}
