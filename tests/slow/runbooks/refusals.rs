//! One refusal or more for each command. None may change the cluster.

use super::kit::*;

#[test]
#[expect(clippy::too_many_lines, reason = "it is one table of cases")]
fn a_refused_command_changes_nothing() {
    let [a, b, mut c] = cluster();
    c.kill();
    // The operator has meant node 3.
    let e = with_id(&a, 2);
    let new_id = Machine::joining(&a.invitation());
    let file = succeeds(a.command("resize"));
    let swapped = file
        .replace(&a.address, "A")
        .replace(&b.address, &a.address)
        .replace("\"A\"", &format!("{:?}", b.address));
    fs::write(a.file("swapped.toml"), swapped).unwrap();
    fs::write(a.file("star.toml"), "primary = 9\n").unwrap();
    let (new, nowhere) = (&e.address, &c.address);
    let cases = [
        (&e, "replace 2".to_owned(), "node 2 runs"),
        (&a, format!("node replace 2 {new}"), "node 2 runs"),
        (&a, format!("node replace 3 {new}"), "has the id 2"),
        (&a, format!("node replace 3 {nowhere}"), "refused"),
        (
            &a,
            format!("node replace 2 {}", new_id.address),
            "node 3 does not",
        ),
        (
            &a,
            format!("node replace 3 {}", b.address),
            "node 2 already",
        ),
        (&a, format!("node add {new}"), "has the id 2"),
        (&a, "node remove 9".to_owned(), "no node 9"),
        (&a, "node remove 3".to_owned(), "too few nodes"),
        (
            &a,
            "resize swapped.toml --yes".to_owned(),
            "does not answer at",
        ),
        (&a, format!("recover {new} --yes"), "has the id 2"),
        (
            &a,
            "recover --yes".to_owned(),
            "no shard has lost its majority",
        ),
        (&a, "finalize --yes".to_owned(), "cannot be reached"),
        (&a, format!("star add {} --yes", b.address), "is in use"),
        (&a, "star apply star.toml --yes".to_owned(), "clusters"),
        (&a, "star switch 2 --yes".to_owned(), "star"),
        (&a, "star promote --force --yes".to_owned(), "star"),
        (&a, "secrets replace".to_owned(), "locked out"),
        (&a, "close --config nowhere".to_owned(), "nowhere"),
        (&a, "token new shop".to_owned(), "no right"),
        (
            &a,
            "token new shop --read --out ca.pem".to_owned(),
            "exists",
        ),
        (
            &a,
            "token new shop --read --from operator.token".to_owned(),
            "never changes",
        ),
        (
            &a,
            "token new shop --read --file acess.toml".to_owned(),
            "no such file",
        ),
        (&a, "token revoke shop".to_owned(), "no such token"),
        (&a, "token revoke operator".to_owned(), "last token"),
        (
            &a,
            "token revoke operator --file access.toml".to_owned(),
            "last token",
        ),
        (&a, "stream create orders --shards 2".to_owned(), "exists"),
        (
            &a,
            "stream create orders-2 --shards 9".to_owned(),
            "needs every node",
        ),
        (
            &a,
            "promote 5 2 --stream orders".to_owned(),
            "no node has shard 5",
        ),
        (
            &a,
            "restore --from nowhere --new-cluster".to_owned(),
            "nowhere",
        ),
        (
            &a,
            format!("init --renew --address {nowhere}"),
            "is running",
        ),
        (&b, "init --renew".to_owned(), "join.token"),
        (
            &a,
            format!("node replace 2 {}", a.address),
            "node 1 already",
        ),
        (&a, "link pause 9".to_owned(), "no link with node 9"),
        (&a, "link resume 1".to_owned(), "no link with node 1"),
        (&a, format!("scrub --now --node {nowhere}"), "refused"),
        (&a, "salvage --log 1-0 --yes".to_owned(), "holds the lock"),
        (
            &a,
            "diverge resolve --log 1-0 --from 0 --keep 2 --yes".to_owned(),
            "holds the lock",
        ),
        (
            &a,
            format!("star rejoin --node {} --yes", b.address),
            "holds the lock",
        ),
        (
            &a,
            "cursor set billing --shard 1 --from 99".to_owned(),
            "from: 0, to: 0",
        ),
        (&a, "cursor delete billing".to_owned(), "NoSuchCursor"),
        (&a, "forward remove copy".to_owned(), "no bucket"),
        (&a, "backup --to data".to_owned(), "is not a backup"),
        (
            &a,
            "stream delete default --yes".to_owned(),
            "cannot be deleted",
        ),
        (
            &a,
            "stream set mail --retention-age 1d".to_owned(),
            "NoSuchStream",
        ),
        (&a, "append --stream mail".to_owned(), "NoSuchStream"),
        (&a, "read --stream mail".to_owned(), "NoSuchStream"),
        (&a, "dump nowhere".to_owned(), "no folder of salvaged"),
        (&a, format!("gateway --listen {}", a.address), "in use"),
        (&a, "serve".to_owned(), "holds the lock"),
        (&a, "check --set log.sink=none".to_owned(), "sink"),
        (&a, "config --set log.sink=none".to_owned(), "sink"),
        (&b, format!("init --address {nowhere}"), "never overwrites"),
        (
            &a,
            "status --token-file join.token".to_owned(),
            "never sent",
        ),
    ];
    let help = succeeds(a.command("--help"));
    let listed = help
        .lines()
        .filter_map(|it| it.strip_prefix("  ")?.split(' ').next());
    for name in listed.filter(|it| it.starts_with(char::is_alphabetic) && *it != "completion") {
        let is_tried = cases
            .iter()
            .any(|(_, words, _)| words.split(' ').next() == Some(name));
        assert!(is_tried, "no case refuses `{name}`");
    }
    wait_until_holds(&a, "one\n");
    // Several of them wait for ten seconds before they give up.
    let members = [&a, &b, &c];
    std::thread::scope(|scope| {
        for (machine, words, why) in &cases {
            scope.spawn(|| refused(machine.command(words), why, &members));
        }
    });
    c.start();
    assert_works(&b, "one\n");
}
