//! A plan applies only to the cluster that it was made from.

use super::rig::{Load, Rig};
use crate::support::{finish, succeeds, text};
use std::fs;
use std::process::{Command, Output};
use std::time::{Duration, Instant};

fn apply(rig: &Rig, name: &str, file: &str) -> Command {
    let path = rig.cluster.file(name);
    fs::write(&path, file).unwrap();
    rig.command(&format!("resize {} --yes", path.display()))
}

fn without(file: &str, words: &str) -> String {
    file.split_inclusive('\n')
        .filter(|it| !it.contains(words))
        .collect()
}

fn with_node(rig: &Rig, file: &str, node: usize) -> String {
    let address = rig.cluster.address(node);
    file.replace(
        "\n]",
        &format!("\n  {{ id = {node}, address = \"{address}\" }},\n]"),
    )
}

/// In each pair, the files add different nodes. Every second pair has no versions.
fn concurrent_plans(pairs: u64) {
    let mut rig = Rig::start(3, 4, "");
    let (load, mut longest) = (Load::start(&rig, 200), Duration::ZERO);
    for pair in 0..pairs {
        let mut file = succeeds(rig.command("resize"));
        if pair % 2 == 1 {
            file = without(&file, "version");
        }
        let new = [rig.add_alone(), rig.add_alone()];
        let files = new.map(|node| with_node(&rig, &file, node));
        let [one, two] = [0, 1].map(|it| apply(&rig, &it.to_string(), &files[it]));
        let began = Instant::now();
        let first = std::thread::spawn(|| finish(one));
        std::thread::sleep(Duration::from_millis(pair / 2 % 5 * 100));
        let (second, first) = (finish(two), first.join().unwrap());
        longest = longest.max(began.elapsed());

        let outputs: [Output; 2] = [first, second];
        let now = without(&succeeds(rig.command("resize")), "version");
        let winner = files.iter().position(|it| without(it, "version") == now);
        let winner = winner.unwrap_or_else(|| panic!("{now}{outputs:?}"));
        assert!(outputs[winner].status.success(), "{outputs:?}");
        let lost = &outputs[1 - winner];
        let says_why = lost.status.code() == Some(1) && text(&lost.stderr).contains("; fix: ");
        // A file without a version may follow one that has just ended.
        assert!(
            says_why || pair % 2 == 1 && lost.status.success(),
            "{outputs:?}"
        );
        succeeds(rig.command(&format!("node remove {} --keep-secrets", new[winner])));
        new.into_iter().for_each(|node| rig.cluster.kill(node));
    }
    load.finish(&rig);
    println!("the longest of {pairs} pairs took {longest:?}");
}

mod counted {
    use super::*;
    use crate::support::counts::repeats;

    #[test]
    fn of_two_concurrent_plans_one_wins() {
        concurrent_plans(repeats(2, 4));
    }

    #[test]
    #[ignore = "scripts/check long runs it"]
    fn of_fifty_pairs_of_plans_one_wins_each() {
        concurrent_plans(50);
    }
}
