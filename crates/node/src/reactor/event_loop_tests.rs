//! The loop on a real ring: timers, fairness, other threads, and sockets over loopback.

use super::*;
use crate::reactor::bell;
use crate::reactor::blocking::Blocking;
use crate::reactor::socket::Socket;
use crate::reactor::tasks::{spawn, yield_if_needed};
use crate::reactor::timer::sleep;
use futures_lite::future::{or, poll_once, yield_now};
use std::io::{IoSlice, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::Instant;

const TIMEOUT: Duration = Duration::from_secs(30);
const MS: Duration = Duration::from_millis(1);

/// A ring so small that its queues overflow in these tests.
pub(crate) fn small_ring() -> SharedRing {
    let lock = tempfile::tempfile().unwrap();
    let ring = Ring::new(8, &[0], lock.as_raw_fd()).unwrap();
    Rc::new(RefCell::new(ring))
}

/// Runs a test on a new loop. A lost wake-up fails the test instead of hanging it.
fn on_loop<F: Future<Output = ()> + 'static>(
    test: impl FnOnce(SharedRing, Arc<Bell>) -> F + Send + 'static,
) {
    let core = thread::spawn(|| {
        let (ring, bell) = (small_ring(), Arc::new(Bell::new().unwrap()));
        let late = async {
            sleep(TIMEOUT).await;
            panic!("the test did not end");
        };
        let test = test(ring.clone(), bell.clone());
        run(&ring, &bell, Duration::ZERO, or(late, test));
    });
    core.join().unwrap();
}

fn listener() -> (TcpListener, SocketAddr) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    (listener, address)
}

async fn pair(ring: &SharedRing) -> (Socket, TcpStream) {
    let (listener, address) = listener();
    let near = Socket::connect(ring, address, TIMEOUT).await.unwrap();
    let far = listener.accept().unwrap().0;
    far.set_read_timeout(Some(TIMEOUT)).unwrap();
    (near, far)
}

async fn read(socket: &Socket, to: &mut [u8]) -> usize {
    let read = poll_fn(|context| socket.poll_read(context, to));
    read.await.unwrap()
}

#[test]
fn a_timer_that_is_set_later_but_due_earlier_ends_the_sleep() {
    on_loop(|_, _| async {
        for ms in [30, 1, 10] {
            let began = Instant::now();
            sleep(ms * MS).await;
            assert!(began.elapsed() >= ms * MS);
        }
    });
}

#[test]
fn a_busy_task_holds_up_neither_timers_nor_sockets() {
    on_loop(|ring, _| async move {
        spawn(async {
            loop {
                yield_if_needed().await;
            }
        });
        let (near, mut far) = pair(&ring).await;
        spawn(async move {
            sleep(5 * MS).await;
            far.write_all(b"abc").unwrap();
        });
        assert_eq!(read(&near, &mut [0; 8]).await, 3);
    });
}

#[test]
fn a_vital_task_does_not_wait_behind_thousands() {
    on_loop(|_, _| async {
        let done = Rc::new(Cell::new(0));
        for done in vec![done.clone(); 1_000] {
            spawn(async move { done.update(|it| it + 1) });
        }
        tasks::mark_as_vital();
        futures_lite::future::yield_now().await;
        assert!((1..=64).contains(&done.get()));
    });
}

#[test]
fn a_waker_of_an_ended_task_wakes_no_other_task() {
    on_loop(|_, _| async {
        let stale = Rc::new(RefCell::new(Vec::new()));
        for wakes_itself in [false, true] {
            let stale = stale.clone();
            spawn(poll_fn(move |context| {
                stale.borrow_mut().push(context.waker().clone());
                if wakes_itself {
                    context.waker().wake_by_ref();
                }
                Poll::Ready(())
            }));
        }
        yield_now().await;
        let polls = Rc::new(Cell::new(0));
        for _ in 0..4 {
            let polls = polls.clone();
            spawn(poll_fn(move |_| {
                polls.set(polls.get() + 1);
                Poll::Pending
            }));
            yield_now().await;
        }
        stale.take().into_iter().for_each(|waker| waker.wake());
        sleep(MS).await;
        assert_eq!(polls.get(), 4);
    });
}

/// The other thread rings as soon as it sees the answer, which is just when the core falls asleep.
#[test]
fn no_ring_of_the_bell_is_lost() {
    const ROUNDS: u64 = 2_000;
    on_loop(|_, bell| async move {
        let count = Arc::new(AtomicU64::new(0));
        let theirs = count.clone();
        let other = thread::spawn(move || {
            let until = Instant::now() + TIMEOUT;
            for round in 0..ROUNDS {
                while theirs.load(Ordering::SeqCst) != 2 * round && Instant::now() < until {
                    thread::yield_now();
                }
                theirs.fetch_add(1, Ordering::SeqCst);
                bell.ring();
            }
        });
        for _ in 0..ROUNDS {
            bell::listen(|| (count.load(Ordering::SeqCst) % 2 == 1).then_some(())).await;
            count.fetch_add(1, Ordering::SeqCst);
        }
        other.join().unwrap();
        assert_eq!(count.load(Ordering::SeqCst), 2 * ROUNDS);
    });
}

#[test]
fn a_blocked_job_holds_up_no_other_job() {
    on_loop(|_, bell| async move {
        let blocking = Blocking::for_files(0, 2, &bell).unwrap();
        let (release, released) = std::sync::mpsc::channel();
        let mut slow = Box::pin(blocking.run(move || released.recv().unwrap()));
        assert_eq!(poll_once(&mut slow).await, None);
        assert_eq!(blocking.run(|| 1).await, 1);
        release.send(2).unwrap();
        assert_eq!(slow.await, 2);
    });
}

/// The ring has room for 8 submissions and 16 completions.
#[test]
fn more_sockets_than_the_ring_holds_become_ready_at_once() {
    on_loop(|ring, _| async move {
        let received = Rc::new(Cell::new(0));
        let (mut nears, mut fars) = (Vec::new(), Vec::new());
        for _ in 0..100 {
            let (near, far) = pair(&ring).await;
            nears.push(near);
            fars.push(far);
        }
        for near in nears {
            let received = received.clone();
            spawn(async move {
                let count = read(&near, &mut [0; 8]).await;
                received.set(received.get() + count);
            });
        }
        sleep(5 * MS).await;
        fars.iter_mut().for_each(|far| far.write_all(b"x").unwrap());
        while received.get() < 100 {
            sleep(MS).await;
        }
    });
}

#[test]
fn a_write_waits_for_room_and_goes_on() {
    const BYTES: usize = 32 << 20;
    on_loop(|ring, _| async move {
        let (near, mut far) = pair(&ring).await;
        let reader = thread::spawn(move || {
            thread::sleep(20 * MS);
            let mut all = Vec::new();
            far.read_to_end(&mut all).map(|_| all)
        });
        let bytes: Vec<u8> = (0..251).cycle().take(BYTES).collect();
        let mut sent = 0;
        while sent < BYTES {
            let rest = [IoSlice::new(&bytes[sent..])];
            let write = poll_fn(|context| near.poll_write(context, &rest));
            sent += write.await.unwrap();
        }
        drop(near);
        assert!(reader.join().unwrap().unwrap() == bytes);
    });
}

#[test]
fn a_write_does_not_wait_for_a_half_closed_socket() {
    on_loop(|ring, _| async move {
        let (near, far) = pair(&ring).await;
        far.shutdown(std::net::Shutdown::Write).unwrap();
        assert_eq!(read(&near, &mut [0; 8]).await, 0);
        let bytes = vec![0; 1 << 20];
        let pieces = [IoSlice::new(&bytes)];
        let error = loop {
            if let Err(error) = poll_fn(|context| near.poll_write(context, &pieces)).await {
                break error;
            }
        };
        assert_eq!(error.kind(), io::ErrorKind::BrokenPipe);
    });
}

#[test]
fn dropping_a_socket_that_is_polled_closes_it() {
    on_loop(|ring, _| async move {
        let (near, mut far) = pair(&ring).await;
        assert_eq!(poll_once(read(&near, &mut [0; 8])).await, None);
        sleep(MS).await;
        drop(near);
        sleep(5 * MS).await;
        assert_eq!(far.read(&mut [0; 8]).unwrap(), 0);
    });
}

#[test]
fn a_connect_is_refused_or_times_out() {
    on_loop(|ring, _| async move {
        let bound = socket2::Socket::new(socket2::Domain::IPV4, socket2::Type::STREAM, None);
        let (bound, any) = (bound.unwrap(), SocketAddr::from(([127, 0, 0, 1], 0)));
        bound.bind(&any.into()).unwrap();
        let address = bound.local_addr().unwrap().as_socket().unwrap();
        let refused = Socket::connect(&ring, address, TIMEOUT).await;
        assert_eq!(
            refused.unwrap_err().kind(),
            io::ErrorKind::ConnectionRefused
        );
        // Once its backlog is full, a listener ignores further attempts.
        bound.listen(0).unwrap();
        let mut open = Vec::new();
        let error = loop {
            match Socket::connect(&ring, address, 50 * MS).await {
                Ok(socket) => open.push(socket),
                Err(error) => break error,
            }
        };
        assert_eq!(error.kind(), io::ErrorKind::TimedOut);
    });
}
