//! Each field of the unary calls reaches the rules, and each field of their answers comes back.

use quoring_etcd::*;

use super::{client::*, site::*};

#[tokio::test]
async fn puts_ranges_and_deletes_carry_all_their_fields() {
    let (_cluster, etcd) = keyspace("fields").await;
    // Each target of sorting gives these keys another order.
    for (at, (key, value)) in (2..).zip([("c", ""), ("a", ""), ("b", "1"), ("a", ""), ("a", "3"), ("c", "2")])
    {
        assert_eq!(etcd.put(key, value).await, Ok(at));
    }
    etcd.put("d", "0").await.unwrap();
    type Edit = fn(&mut RangeRequest);
    let cases: [(Edit, &str, bool); 13] = [
        (|it| it.serializable = true, "abcd", false),
        (|it| it.limit = 2, "ab", true),
        (|it| it.limit = -1, "abcd", false),
        (|it| (it.sort_order, it.limit) = (2, 3), "dcb", true),
        (|it| it.sort_target = 1, "bdca", false),
        (|it| (it.sort_order, it.sort_target) = (1, 2), "cabd", false),
        (|it| (it.sort_order, it.sort_target) = (2, 3), "dcab", false),
        (|it| (it.sort_order, it.sort_target) = (1, 4), "dbca", false),
        (|it| it.min_mod_revision = 7, "cd", false),
        (|it| it.max_mod_revision = 6, "ab", false),
        (|it| it.min_create_revision = 4, "bd", false),
        (|it| it.max_create_revision = 3, "ac", false),
        (|it| it.count_only = true, "", false),
    ];
    for (edit, keys, more) in cases {
        let mut request = under("");
        edit(&mut request);
        let found = etcd.range(request.clone()).await.unwrap();
        let listed: String = found.kvs.iter().map(|it| char::from(it.key[0])).collect();
        assert_eq!((&*listed, found.more, found.count), (keys, more, 4), "{request:?}");
    }
    let past = etcd.range(RangeRequest { revision: 4, keys_only: true, ..under("") }).await.unwrap();
    assert_eq!(past.kvs, [kv("a", "", [3, 3, 1]), kv("b", "", [4, 4, 1]), kv("c", "", [2, 2, 1])]);
    assert_eq!(revision(&past.header), 8);

    let lease = etcd.grant(3_600).await.unwrap();
    let previous = async |request| {
        etcd.call::<PutResponse>("KV/Put", &PutRequest { prev_kv: true, ..request }).await.unwrap().prev_kv
    };
    let attach = PutRequest { lease, ignore_value: true, ..put_of("a", "") };
    assert_eq!(previous(attach).await, Some(kv("a", "3", [3, 6, 3])));
    let replace = PutRequest { ignore_lease: true, ..put_of("a", "4") };
    assert_eq!(previous(replace).await, Some(KeyValue { lease, ..kv("a", "3", [3, 9, 4]) }));
    let delete = DeleteRangeRequest { key: bytes("a"), range_end: bytes("c"), prev_kv: true };
    for gone in [vec![KeyValue { lease, ..kv("a", "4", [3, 10, 5]) }, kv("b", "1", [4, 4, 1])], vec![]] {
        let done: DeleteRangeResponse = etcd.call("KV/DeleteRange", &delete).await.unwrap();
        assert_eq!((revision(&done.header), done.deleted as usize, done.prev_kvs), (11, gone.len(), gone));
    }
    let key: ::bytes::Bytes = (0..=u8::MAX).cycle().take(4 << 10).collect();
    assert_eq!(previous(PutRequest { key: key.clone(), ..put_of("", &key) }).await, None);
    let first = etcd.range(under("")).await.unwrap().kvs.remove(0);
    assert!(first.key == key && first.value == key);
}

#[tokio::test]
async fn transactions_carry_every_comparison_and_nest() {
    let (_cluster, etcd) = keyspace("transactions").await;
    etcd.call::<()>("Lease/LeaseGrant", &LeaseGrantRequest { id: 9, ttl: 3_600 }).await.unwrap();
    for key in ["l", "k", "k"] {
        etcd.put_leased(key, "5", 9).await.unwrap();
    }
    let holds =
        async |compare| etcd.txn(&TxnRequest { compare: vec![compare], ..all([]) }).await.unwrap().succeeded;
    // The results are equal, greater, less and not equal.
    for (step, expected) in
        [(0, [true, false, false, false]), (1, [false, false, true, true]), (-1, [false, true, false, true])]
    {
        use Operand::{CreateRevision, Lease, ModRevision, Value, Version};
        let value = Value(bytes(i64::to_string(&(5 + step))));
        let operands =
            [Version(2 + step), CreateRevision(3 + step), ModRevision(4 + step), value, Lease(9 + step)];
        for (target, operand) in (0..).zip(operands.map(Some)) {
            for (result, expected) in (0..).zip(expected) {
                let compare = Compare {
                    result,
                    target,
                    key: bytes("k"),
                    operand: operand.clone(),
                    ..Default::default()
                };
                assert_eq!(holds(compare.clone()).await, expected, "{compare:?}");
            }
        }
    }
    let absent = Compare { key: bytes("a"), ..Default::default() };
    assert!(holds(absent.clone()).await && !holds(Compare { range_end: bytes("z"), ..absent }).await);

    let delete = Request::DeleteRange(DeleteRangeRequest { key: bytes("l"), ..Default::default() });
    let request = all([Request::Range(under("n")), put("n", "v"), delete, Request::Txn(update("o", 1, ""))]);
    let done = etcd.txn(&request).await.unwrap();
    assert_eq!((done.succeeded, revision(&done.header)), (true, 5));
    let done = results(done);
    let [Response::Range(read), Response::Put(put), Response::DeleteRange(delete), Response::Txn(inner)] =
        &done[..]
    else {
        panic!("{done:?}")
    };
    assert_eq!([&read.header, &put.header, &delete.header].map(revision), [4, 5, 5]);
    assert_eq!((read.count, delete.deleted, delete.prev_kvs.len(), inner.succeeded), (0, 1, 0, false));
    assert!(matches!(results(inner.clone())[..], [Response::Range(_)]), "{inner:?}");
}

#[tokio::test]
async fn leases_are_granted_renewed_listed_and_ended() {
    let (_cluster, etcd) = keyspace("leases").await;
    let id = -7;
    let grant = async |id, ttl| {
        etcd.call::<LeaseGrantResponse>("Lease/LeaseGrant", &LeaseGrantRequest { id, ttl }).await
    };
    assert_eq!(grant(id, 3_600).await.map(|it| (it.id, it.ttl, revision(&it.header))), Ok((id, 3_600, 1)));
    assert_eq!(grant(id, 5).await, Err(Status::of_etcd(FAILED_PRECONDITION, "lease already exists")));
    assert_eq!(grant(0, 9_000_000_001).await, Err(Status::of_etcd(OUT_OF_RANGE, "too large lease TTL")));
    for key in ["b", "a"] {
        etcd.put_leased(key, "", id).await.unwrap();
    }
    let left = etcd.time_to_live(id).await.unwrap();
    assert_eq!((left.id, left.granted_ttl, left.keys), (id, 3_600, vec![bytes("a"), bytes("b")]));
    assert!((1..=3_600).contains(&left.ttl));
    let listed: LeaseLeasesResponse = etcd.call("Lease/LeaseLeases", &()).await.unwrap();
    assert_eq!(listed.leases, [LeaseStatus { id }]);

    let mut renewals = etcd.open("Lease/LeaseKeepAlive").await.unwrap();
    for (id, ttl) in [(id, 3_600), (8, 0), (id, 3_600)] {
        renewals.send(&LeaseKeepAliveRequest { id });
        assert_eq!(renewals.next().await.map(|it: LeaseKeepAliveResponse| (it.id, it.ttl)), Ok((id, ttl)));
    }
    renewals.finish();
    assert_eq!(renewals.next::<()>().await.unwrap_err().code, OK);

    let mut watch = etcd.watch(watch_of("", 0)).await.unwrap();
    let revoke =
        async || etcd.call::<LeaseRevokeResponse>("Lease/LeaseRevoke", &LeaseRevokeRequest { id }).await;
    assert_eq!(revision(&revoke().await.unwrap().header), 4);
    assert_eq!(watch.events(1).await, [deleted("a", 4), deleted("b", 4)]);
    assert_eq!(revoke().await, Err(Status::of_etcd(NOT_FOUND, "requested lease not found")));
    assert_eq!(etcd.time_to_live(id).await.map(|it| (it.id, it.ttl)), Ok((id, -1)));

    assert_eq!(grant(0, 0).await.map(|it| (it.id > 0, it.ttl)), Ok((true, 2)));
    until_ok(async || etcd.put_leased("brief", "", etcd.grant(2).await?).await).await;
    assert_eq!(watch.events(2).await[1], deleted("brief", 6));
}

#[tokio::test]
async fn all_nodes_describe_one_cluster() {
    let (cluster, etcd) = keyspace("status").await;
    let mut ids = Vec::new();
    for etcd in [etcd, client_of(&cluster, 1, "status").await] {
        let status: StatusResponse = etcd.call("Maintenance/Status", &()).await.unwrap();
        let header = status.header.unwrap();
        assert_eq!((&*status.version, header.revision, status.errors.len()), ("3.5.30", 1, 0));
        assert!(status.db_size > 0 && header.cluster_id != 0 && header.member_id != 0);
        let listed: MemberListResponse = etcd.call("Cluster/MemberList", &()).await.unwrap();
        let leader = listed.members.iter().find(|it| it.id == status.leader).expect("the leader is listed");
        assert_eq!(leader.client_urls, [format!("https://127.0.0.1:{}", cluster.worker(0).port)]);
        assert_eq!(etcd.call::<AlarmResponse>("Maintenance/Alarm", &()).await.unwrap().alarms, []);
        etcd.call::<DefragmentResponse>("Maintenance/Defragment", &()).await.unwrap();
        ids.push(header.cluster_id);
    }
    assert_eq!(ids[0], ids[1]);
}

/// A node remembers what earlier pages have counted. That must hold for no other revision or keyspace.
#[tokio::test]
async fn each_page_counts_the_rest_of_its_list_at_any_node() {
    let (cluster, _) = keyspace("pages").await;
    for (name, keys) in [("pages", 40), ("pages-too", 50)] {
        let nodes = [client_of(&cluster, 0, name).await, client_of(&cluster, 1, name).await];
        nodes[0].txn(&all((0..keys).map(|n| put(&format!("p/{n:02}"), "")))).await.unwrap();
        nodes[0].delete("p/2").await.unwrap();
        for (revision, mut left) in [(0, keys - 10), (2, keys), (3, keys - 10), (2, keys)] {
            let mut request = RangeRequest { limit: 7, revision, ..under("p/") };
            while left > 0 {
                let page = nodes[usize::from(left % 3 == 0)].range(request.clone()).await.unwrap();
                assert_eq!(
                    (page.count, page.more, page.kvs.len() as i64),
                    (left, left > 7, i64::min(left, 7))
                );
                request.key = bytes([&page.kvs.last().unwrap().key[..], &[0]].concat());
                left -= 7;
            }
        }
    }
}

#[tokio::test]
async fn answers_and_events_arrive_whole_whatever_their_size() {
    let (_cluster, etcd) = keyspace("large").await;
    let mut live = etcd.watch(WatchCreateRequest { prev_kv: true, ..watch_of("", 0) }).await.unwrap();
    // The keys alone exceed the first room of a write's answer, and some values are empty.
    let mut stored = Vec::new();
    for at in 2..6 {
        let batch = (0..32_u8).map(|n| {
            let key = format!("{at:02}/{n:02}/{}", "k".repeat(3_000));
            let length = if n == 9 { 1 << 20 } else { usize::from(n % 3) * 100 };
            KeyValue { value: vec![n + at as u8; length].into(), ..kv(&key, "", [at, at, 1]) }
        });
        etcd.txn(&all(batch.clone().map(|it| put(str::from_utf8(&it.key).unwrap(), &it.value))))
            .await
            .unwrap();
        stored.extend(batch);
    }
    assert!(live.events(stored.len()).await.iter().flat_map(|it| &it.kv).eq(&stored));
    assert!(etcd.range(under("")).await.unwrap().kvs == stored);

    let delete = DeleteRangeRequest { key: bytes([0]), range_end: bytes([0]), prev_kv: true };
    let request = all([Request::Txn(all([Request::Range(under("02"))])), Request::DeleteRange(delete)]);
    let [Response::Txn(inner), Response::DeleteRange(gone)] = &results(etcd.txn(&request).await.unwrap())[..]
    else {
        panic!("the responses are not those of the operations")
    };
    assert!(matches!(&results(inner.clone())[..], [Response::Range(read)] if read.kvs == stored[..32]));
    assert!(gone.prev_kvs == stored && revision(&gone.header) == 6);
    let late = etcd.watch(WatchCreateRequest { prev_kv: true, ..watch_of("", 6) }).await.unwrap();
    for mut watch in [live, late] {
        assert!(
            watch.events(1).await.iter().flat_map(|it| &it.prev_kv).eq(&stored),
            "a revision is one message"
        );
    }

    // A compaction may overtake an answer that is under way, but must not shorten it.
    let mut slow = etcd.open("KV/Range").await.unwrap();
    slow.send(&RangeRequest { revision: 5, ..under("") });
    slow.finish();
    slow.head().await.unwrap();
    etcd.compact(etcd.put("last", "").await.unwrap()).await.unwrap();
    match slow.next::<RangeResponse>().await {
        Ok(found) => assert!(found.kvs == stored),
        Err(status) => assert_ne!(status.code, OK),
    }
}
