//! The timers of processes.

use super::*;

#[tokio::test(start_paused = true)]
async fn timers_fire_once_at_their_time_unless_they_are_canceled() {
    let (a, b) = simulated_pair().await;
    let mut process = me(&a).await;
    let soon_after = Duration::from_millis(20);
    let started = tokio::time::Instant::now();
    let to_itself = process.send_after(soon_after, process.id(), "tick").await.unwrap();
    match signal(&mut process).await {
        Signal::Timer { number, payload } => {
            assert_eq!(number, to_itself);
            assert_eq!(postcard::from_bytes::<String>(&payload).unwrap(), "tick");
        }
        other => panic!("{other:?}"),
    }
    assert!((soon_after..2 * soon_after).contains(&started.elapsed()), "{:?}", started.elapsed());

    let mut far = b.attach(SpawnOptions::default().name(named("far"))).await.unwrap();
    let started = tokio::time::Instant::now();
    process.send_after(soon_after, (b.id(), named("far")), "far").await.unwrap();
    assert_eq!(text(&mut far).await, "far");
    assert!(started.elapsed() >= soon_after, "{:?}", started.elapsed());

    let hour = Duration::from_secs(3600);
    let number = process.send_after(hour, process.id(), "late").await.unwrap();
    let left = process.read_timer(number).await.unwrap();
    assert!(left <= hour && left > hour / 2);
    let left = process.cancel_timer(number).await.unwrap();
    assert!(left <= hour && left > hour / 2);
    assert_eq!(process.cancel_timer(number).await, None);
    assert_eq!(process.read_timer(number).await, None);

    // Canceling also works when the timer has fired and its signal waits in the mailbox.
    for _ in 0..50 {
        let number = process.send_after(Duration::ZERO, process.id(), "now").await.unwrap();
        process.cancel_timer(number).await;
        settled(&process).await;
        assert!(process.try_receive().is_none());
    }
}

#[tokio::test]
async fn send_at_fires_on_time_and_rejects_times_that_overflow_the_clock() {
    let (a, _) = pair().await;
    let mut process = me(&a).await;
    let began = std::time::Instant::now();
    let at = began + Duration::from_millis(20);
    let number = process.send_at(at, process.id(), "then").await.unwrap();
    assert_eq!(signal(&mut process).await.number(), Some(number));
    assert!(std::time::Instant::now() >= at);

    // A time in the past fires at once.
    let over = process.send_at(began, process.id(), "at once").await.unwrap();
    assert_eq!(signal(&mut process).await.number(), Some(over));

    let never = process.send_after(Duration::MAX, process.id(), "never").await;
    assert_eq!(never, Err(SendError::TooFar));
    let centuries = Duration::from_secs(600 * 366 * 24 * 3_600);
    assert_eq!(process.send_after(centuries, process.id(), "").await, Err(SendError::TooFar));
}
