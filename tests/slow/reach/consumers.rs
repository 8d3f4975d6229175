//! Consumers with a cursor: one that is killed again and again, and one that empties a queue.

use super::star_of_sets;
use crate::support::{Cluster, assert_appended, die_with_us, feed, succeeds, wait_until};
use millrace::blocking::{Cursors, Reader};
use millrace::{CursorsConfig, ErrorKind, NewRecord, ReaderConfig};
use std::io::{BufRead, BufReader};
use std::process::Stdio;
use std::time::Duration;

mod counted {
    use super::*;
    use crate::support::counts::repeats;

    #[test]
    fn a_reader_that_is_killed_repeats_only_uncommitted_records() {
        let kills = repeats(4, 10);
        let records = 100_000 * kills;
        let [primary, secondary] = star_of_sets();
        let input: String = (0..records).map(|it| format!("{it:020}\n")).collect();
        assert_appended(&feed(primary.command("append"), input));
        let cursors = Cursors::connect(primary.addresses(), &CursorsConfig::new()).unwrap();
        let (mut committed, mut repeated) = (0, 0);
        for kill in 1..=kills {
            let mut command = primary.command("read --cursor billing --follow");
            die_with_us(command.stdout(Stdio::piped()));
            let mut child = command.spawn().unwrap();
            let lines = BufReader::new(child.stdout.take().unwrap()).lines();
            let mut printed = committed;
            // A slow consumer, so that commits fall between its records. The last line may be cut.
            for line in lines.map(Result::unwrap).filter(|it| it.len() == 20) {
                assert_eq!(line.parse(), Ok(printed));
                printed += 1;
                if printed % 1000 == 0 {
                    std::thread::sleep(Duration::from_millis(15));
                }
                if printed == kill * 90_000 - 40_000 && kill == kills / 2 {
                    primary.switch_to(&secondary);
                }
                if printed == kill * 90_000 {
                    child.kill().unwrap();
                }
            }
            assert_eq!(child.wait().unwrap().code(), None, "it ended by itself");
            // A commit of the dead reader may still be under way, until another takes the cursor.
            let config = ReaderConfig::new(0).cursor("billing");
            drop(Reader::connect(primary.addresses(), &config).unwrap());
            let now = cursors.get(0, "billing").unwrap().offset.0;
            assert!((committed..=printed).contains(&now));
            (committed, repeated) = (now, repeated + printed - now);
        }
        println!("{repeated} records came again");
        assert!(committed > records / 2);
        let rest = succeeds(secondary.command("read --cursor billing"));
        assert!(
            rest.lines()
                .map(|it| it.parse::<u64>().unwrap())
                .eq(committed..records)
        );
    }

    #[test]
    fn a_queue_of_32_mib_passes_many_times_its_size() {
        let records = repeats(20_000, 100_000);
        let limit = "log = { retention = 'hard', retention_bytes = 33554432 }";
        let mut set = Cluster::new(3).shards(1).with(limit).founded();
        succeeds(set.command("cursor set queue --from start --trim-after 0s"));
        let value = |number: u64| number.to_le_bytes().repeat(1250);
        let (producer, (full, is_full)) = (set.producer(), std::sync::mpsc::channel());
        let producing = std::thread::spawn(move || {
            for first in (0..records).step_by(50) {
                wait_until("the queue has room", || {
                    let mut transaction = producer.transaction(0);
                    (first..first + 50).for_each(|it| transaction.push(NewRecord::new(value(it))));
                    let error = transaction.commit().err();
                    error
                        .inspect(|it| {
                            assert_eq!(it.kind(), ErrorKind::LogFull, "{it}");
                            full.send(()).unwrap();
                        })
                        .is_none()
                });
            }
        });
        is_full.recv().unwrap();
        let config = ReaderConfig::new(0).cursor("queue").follow();
        let mut reader = Reader::connect(set.addresses(), &config).unwrap();
        for number in 0..records {
            assert!(reader.next_record().unwrap().unwrap().value == value(number));
            if number % 400 == 399 {
                reader.commit().unwrap();
            }
        }
        producing.join().unwrap();
        println!(
            "the producer was refused {} times",
            1 + is_full.try_iter().count()
        );
        set.wait_until_equal();
        let files = || [1, 2, 3].map(|node| set.segments(node, "7-0"));
        wait_until("all nodes have trimmed the same segments", || {
            let [one, two, three] = files();
            one.len() <= 3 && one.keys().eq(two.keys()) && one.keys().eq(three.keys())
        });
        set.kill_all();
        // The newest file may be reused. Each node has its own old bytes behind the last block.
        let last = &value(records - 1)[..64];
        let [one, two, three] = [1, 2, 3].map(|node| {
            let mut files = set.segments(node, "7-0");
            let mut newest = files.last_entry().expect("a segment");
            let end = newest.get().windows(last.len()).rposition(|it| it == last);
            newest.get_mut().truncate(end.unwrap_or(0));
            files
        });
        assert!(one == two && one == three, "{:?}", one.keys());
    }
}
