//! Requests about cursors that are repeated, late or refused.

use super::{cursors, offset_of, reader, single};
use crate::support::{Cluster, fails, finish, refuses, succeeds, wait_until};
use millrace::blocking::Reader;
use millrace::limits::FRAME_HEADER;
use millrace::wire::body::Body;
use millrace::wire::cursors::{Operation, Stamp};
use millrace::wire::frame;
use millrace::{CursorSetting, ErrorKind, ReaderConfig};
use std::io::{self, Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::mpsc::{self, Receiver};
use std::sync::{Arc, Mutex};
use std::thread;

/// The line keeps the next stamped request or commit, and breaks the connection.
struct Mishap {
    kept: mpsc::Sender<Body>,
    go_on: Receiver<()>,
}

type Plan = Arc<Mutex<Option<Mishap>>>;

/// A node that clients reach through a line with mishaps, and the line's address.
fn behind_a_line() -> (Cluster, Plan, String) {
    let mut node = Cluster::by_hand(1).for_star(1, 1);
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let (line, plan) = (listener.local_addr().unwrap().to_string(), Plan::default());
    node.set(&format!("node.address = {:?}", node.address(1)));
    node.route(1, 1, &line);
    let (target, shared) = (node.address(1), plan.clone());
    thread::spawn(move || {
        for client in listener.incoming().flatten() {
            let (target, plan) = (target.clone(), shared.clone());
            thread::spawn(move || pass_on(client, &target, &plan));
        }
    });
    let node = node.founded();
    node.append(0..100);
    (node, plan, line)
}

fn pass_on(mut client: TcpStream, target: &str, plan: &Plan) -> io::Result<()> {
    let mut node = TcpStream::connect(target)?;
    let (mut from, mut to) = (node.try_clone()?, client.try_clone()?);
    thread::spawn(move || io::copy(&mut from, &mut to));
    loop {
        let mut head = [0; FRAME_HEADER];
        client.read_exact(&mut head)?;
        let header = frame::read_header(&head).unwrap();
        let mut rest = vec![0; header.body_len + header.payload_len];
        client.read_exact(&mut rest)?;
        let Some(Ok(body)) = Body::decode(header.kind, &rest) else {
            node.write_all(&[&head[..], &rest].concat())?;
            continue;
        };
        let is_meant = |_: &mut Mishap| match &body {
            Body::CursorIf(body) => body.stamp != Stamp::NONE,
            Body::Cursor(body) => body.operation == Operation::Commit,
            _ => false,
        };
        let mishap = plan.lock().unwrap().take_if(is_meant);
        match mishap {
            None => node.write_all(&[&head[..], &rest].concat())?,
            Some(Mishap { kept, go_on }) => {
                kept.send(body).unwrap();
                let _ = go_on.recv();
                node.shutdown(Shutdown::Both)?;
                return client.shutdown(Shutdown::Both);
            }
        }
    }
}

/// Returns the kept request's channel, and a sender whose drop breaks the connection.
fn keep_next(plan: &Plan) -> (Receiver<Body>, mpsc::Sender<()>) {
    let ((keep, kept), (breaker, go_on)) = (mpsc::channel(), mpsc::channel());
    *plan.lock().unwrap() = Some(Mishap { kept: keep, go_on });
    (kept, breaker)
}

fn through(line: &str) -> millrace::blocking::Cursors {
    millrace::blocking::Cursors::connect(line, &millrace::CursorsConfig::new()).unwrap()
}

#[test]
fn a_late_copy_of_a_set_does_not_undo_a_newer_one() {
    let (mut node, plan, line) = behind_a_line();
    let (kept, _) = keep_next(&plan);
    through(&line)
        .set(0, "a", CursorSetting::offset(90))
        .unwrap();
    let late = kept.try_recv().unwrap();
    succeeds(node.command("cursor set a --from 10"));
    for _ in 0..2 {
        assert_eq!(node.ask(late.clone(), &[]).name(), "CursorChanged");
        assert_eq!(offset_of(&node, "a"), 10);
        node.kill_all();
        node.start_all();
        node.wait_until_led();
    }
}

#[test]
fn a_retry_does_not_undo_a_request_that_followed_its_first_copy() {
    let (node, plan, line) = behind_a_line();
    let (kept, breaker) = keep_next(&plan);
    let first = thread::spawn(move || through(&line).set(0, "a", CursorSetting::offset(90)));
    assert_eq!(node.ask(kept.recv().unwrap(), &[]).name(), "CursorOk");
    cursors(&node)
        .set(0, "a", CursorSetting::offset(10))
        .unwrap();
    drop(breaker);
    let error = first.join().unwrap().unwrap_err();
    assert_eq!(error.kind(), ErrorKind::UnknownOutcome);
    assert_eq!(offset_of(&node, "a"), 10);
}

#[test]
fn a_commit_without_an_answer_is_neither_denied_nor_claimed_by_guess() {
    let (node, plan, line) = behind_a_line();
    for (name, arrives) in [("arrives", true), ("is-lost", false)] {
        let mut first = Reader::connect(&*line, &ReaderConfig::new(0).cursor(name)).unwrap();
        first.next_record().unwrap();
        let (kept, breaker) = keep_next(&plan);
        let commits =
            thread::spawn(move || [(); 2].map(|()| first.commit().map_err(|it| it.kind())));
        let commit = kept.recv().unwrap();
        if arrives {
            assert_eq!(node.ask(commit, &[]).name(), "CursorOk");
        }
        let mut second = reader(&node, name);
        assert_eq!(
            second.next_record().unwrap().unwrap().offset.0,
            u64::from(arrives)
        );
        second.commit().unwrap();
        drop(breaker);
        assert_eq!(
            commits.join().unwrap(),
            [ErrorKind::UnknownOutcome, ErrorKind::CursorTaken].map(Err)
        );
    }
}

#[test]
fn what_is_done_counts_as_committed_once_the_cursor_has_reached_it() {
    let (node, plan, line) = behind_a_line();
    let mut first = Reader::connect(&*line, &ReaderConfig::new(0).cursor("a")).unwrap();
    first.receive().unwrap();
    let (kept, breaker) = keep_next(&plan);
    first.done().unwrap();
    assert_eq!(node.ask(kept.recv().unwrap(), &[]).name(), "CursorOk");
    let _second = reader(&node, "a");
    drop(breaker);
    first.finish().unwrap();
}

#[test]
fn a_refused_read_neither_takes_nor_creates_a_cursor() {
    let node = single("log = { retention = 'fifo', retention_bytes = 2097152 }");
    node.append(0..100);
    let mut holder = reader(&node, "a");
    (0..50).for_each(|_| drop(holder.next_record().unwrap()));
    holder.commit().unwrap();
    for words in [
        "--cursor a --to 20",
        "--cursor b --from end --to 20",
        "--cursor b --from-time 2100-01-01T00:00:00Z --to 20",
    ] {
        refuses(node.command(&format!("read {words}")), &["--to 20"]);
    }
    assert!(
        !finish(node.command("read --cursor b --from 500"))
            .status
            .success()
    );
    assert_eq!(cursors(&node).list(0).unwrap().len(), 1);
    // The holder reads on without a commit, and retention passes its cursor.
    for end in (200..5000).step_by(100) {
        node.append(end - 100..end);
        while holder.next_record().unwrap().is_some() {}
    }
    wait_until("a trim", || cursors(&node).get(0, "a").unwrap().missed > 0);
    fails(node.command("read --cursor a"), &["has missed"]);
    holder.commit().unwrap();
}
