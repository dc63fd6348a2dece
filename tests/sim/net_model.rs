//! Tests the simulated network. If it were kinder than it claims, tests that rely on it would prove nothing.

use std::{io, sync::Arc, time::Duration};

use quoring::cluster::peer::network::{Boxed, Network};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    task::JoinHandle,
    time::{Instant, interval, timeout},
};

use super::net::{Net, NodeNetwork};

const MS: Duration = Duration::from_millis(1);

fn two() -> Arc<Net> {
    let net = Net::new(1, &["a:1".into(), "b:1".into()]);
    net.start(0);
    net.start(1);
    // The network's clock follows that of the test.
    let running = net.clone();
    tokio::spawn(async move {
        let mut ticks = interval(MS);
        for now in 0..=u64::MAX {
            ticks.tick().await;
            running.advance_to(now);
        }
    });
    net
}

fn connect(net: &Arc<Net>) -> JoinHandle<io::Result<Boxed>> {
    tokio::spawn(NodeNetwork(net.clone(), 0).connect("b:1"))
}

async fn pair(net: &Arc<Net>) -> (Boxed, Boxed) {
    let connecting = connect(net);
    let accepted = net.clone().accept(1).await;
    (connecting.await.unwrap().unwrap(), accepted)
}

async fn reads(socket: &mut Boxed, bytes: &[u8]) -> bool {
    let mut read = vec![0; bytes.len()];
    matches!(timeout(MS * 1_000, socket.read_exact(&mut read)).await, Ok(Ok(_)) if read == bytes)
}

#[tokio::test(start_paused = true)]
async fn bytes_are_delayed_and_stay_in_order() {
    let net = two();
    let (mut a, mut b) = pair(&net).await;
    net.set_delay(0, 1, 5..=50);
    let sent = Instant::now();
    for word in ["one ", "two ", "three"] {
        a.write_all(word.as_bytes()).await.unwrap();
    }
    assert!(reads(&mut b, b"one two three").await);
    assert!(sent.elapsed() >= MS * 4, "{:?}", sent.elapsed());
    drop(a);
    assert_eq!(b.read(&mut [0]).await.unwrap(), 0);
}

#[tokio::test(start_paused = true)]
async fn a_narrow_link_takes_its_time_on_each_connection() {
    let net = two();
    let (mut a, mut b) = pair(&net).await;
    let (mut other, mut other_end) = pair(&net).await;
    net.set_rate(0, 1, Some(100));
    let sent = Instant::now();
    let bytes = vec![7; 300_000];
    let writing = tokio::spawn(async move { a.write_all(&bytes).await.map(|()| a) });
    other.write_all(b"small").await.unwrap();
    assert!(reads(&mut other_end, b"small").await);
    assert!(sent.elapsed() < MS * 10, "{:?}", sent.elapsed());
    b.read_exact(&mut vec![0; 300_000]).await.unwrap();
    assert!(sent.elapsed() >= MS * 3_000 && sent.elapsed() < MS * 3_100, "{:?}", sent.elapsed());
    writing.await.unwrap().unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_cut_holds_back_one_direction_until_it_heals() {
    let net = two();
    let (mut a, mut b) = pair(&net).await;
    net.set_cut(0, 1, true);
    a.write_all(b"held").await.unwrap();
    b.write_all(b"through").await.unwrap();
    assert!(reads(&mut a, b"through").await);
    assert!(!reads(&mut b, b"held").await);
    assert!(timeout(MS * 1_000, connect(&net)).await.is_err(), "a new connection comes to nothing");
    net.set_cut(0, 1, false);
    assert!(reads(&mut b, b"held").await);
}

#[tokio::test(start_paused = true)]
async fn resets_and_refusals_are_reported() {
    let net = two();
    let (mut a, mut b) = pair(&net).await;
    a.write_all(b"lost").await.unwrap();
    net.reset(0, 1);
    assert_eq!(b.read(&mut [0]).await.unwrap_err().kind(), io::ErrorKind::ConnectionReset);
    assert_eq!(a.write(b"x").await.unwrap_err().kind(), io::ErrorKind::ConnectionReset);
    net.set_refused(0, 1, true);
    let refused = connect(&net).await.unwrap().err().unwrap();
    assert_eq!(refused.kind(), io::ErrorKind::ConnectionRefused);
    net.heal();
    pair(&net).await;
}

#[tokio::test(start_paused = true)]
async fn killed_process_resets_connections_and_dead_machine_is_silent() {
    let net = two();
    let (mut a, b) = pair(&net).await;
    net.stop(1, false);
    drop(b);
    assert_eq!(a.read(&mut [0]).await.unwrap_err().kind(), io::ErrorKind::ConnectionReset);
    let refused = connect(&net).await.unwrap().err().unwrap();
    assert_eq!(refused.kind(), io::ErrorKind::ConnectionRefused);

    net.start(1);
    let (mut a, b) = pair(&net).await;
    net.stop(1, true);
    drop(b);
    assert!(timeout(MS * 1_000, a.read(&mut [0])).await.is_err(), "silence");
    a.write_all(b"to nobody").await.unwrap();
    assert!(timeout(MS * 1_000, connect(&net)).await.is_err());
    net.start(1);
    assert_eq!(a.read(&mut [0]).await.unwrap_err().kind(), io::ErrorKind::ConnectionReset);
}
