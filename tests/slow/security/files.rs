//! The files that operators write: certificates, keys, the access file, and the settings for them.

use crate::pki;
use crate::security::kit::{CERTIFIED, Plan, Site, http};
use crate::support::{finish, text, wait_until};
use std::fs;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::process::Command;
use std::time::Duration;

const MANUAL: &str = concat!(
    include_str!("../../../docs/reference/tls.md"),
    include_str!("../../../docs/reference/access.md")
);

/// The indented lines of the manual from the one that begins with `first`, up to a line of text.
fn example(first: &str) -> String {
    let lines = MANUAL
        .lines()
        .skip_while(|line| !line.trim().starts_with(first));
    let lines = lines.take_while(|line| line.is_empty() || line.starts_with("    "));
    lines.map(|line| format!("{}\n", line.trim())).collect()
}

#[test]
fn the_ca_of_the_manual_works_and_openssl_verifies_every_port() {
    let site = Site::new();
    let mut shell = Command::new("bash");
    shell
        .current_dir(site.path())
        .args(["-ec", &example("new=")]);
    let made = finish(shell);
    assert!(made.status.success(), "{}", text(&made.stderr));
    site.write("access.toml", example("# access.toml"));
    site.token("billing", "--status");
    let more = example("[tls]") + &example("[access]");
    let plan = Plan::of_init(&more.replace("/etc/millrace/", ""));
    let _node = site.start(&plan);
    for address in [&plan.address, &plan.admin] {
        let check = "-CAfile ca.pem -verify_return_error -verify_ip 127.0.0.1";
        let said = pki::openssl(site.path(), &format!("s_client -connect {address} {check}"));
        assert!(said.contains("TLSv1.3") && said.contains("Verification: OK"));
        let mut old = Command::new("openssl");
        old.args(["s_client", "-tls1_2", "-connect", address]);
        assert!(!finish(old).status.success());
    }
    let billing = "--ca-file ca.pem --cert-file billing.pem --key-file billing.key";
    assert_eq!(
        site.status(&plan, billing)["security"]["failed_handshakes"],
        2
    );
    let serial = pki::openssl(site.path(), "x509 -in node.pem -noout -serial");
    let line = format!(
        "millrace_tls_certificate_expiry_seconds{{file=\"tls.cert_file\",serial=\"{}\"}} ",
        &serial.trim()["serial=".len()..]
    );
    let metrics = http(&site.tls_as("billing"), &plan.admin, "GET /metrics", "", "").1;
    let found = metrics.lines().find_map(|it| it.strip_prefix(&line));
    let expiry: u64 = found
        .unwrap_or_else(|| panic!("{line}\n{metrics}"))
        .parse()
        .unwrap();
    let now = std::time::UNIX_EPOCH.elapsed().unwrap().as_secs();
    assert_eq!((expiry - now + 3600) / 86_400, 365);
}

#[test]
fn unusable_changes_are_reported_and_change_nothing() {
    let site = Site::new();
    site.token("admin", "--status");
    let more = format!("[tls]\nmode = \"require\"\n{CERTIFIED}[access]\nfile = \"access.toml\"\n");
    let plan = Plan::of_init(&more);
    let _node = site.start(&plan);
    let flags = "--ca-file ca.pem --token-file admin.token";
    let security = || site.status(&plan, flags)["security"].clone();
    let problems = || security()["problems"].as_array().unwrap().len();
    let (before, rules) = (security()["certificates"].clone(), site.read("access.toml"));
    pki::issue(site.path(), "next", "ca", "IP:127.0.0.1");
    site.write("node.pem", site.read("next.pem"));
    fs::remove_file(site.file("access.toml")).unwrap();
    wait_until("both are reported", || problems() == 2);
    assert_eq!(security()["certificates"], before);
    let shown = site.run(&format!("status --node {} {flags}", plan.address));
    assert!(
        shown.code == 1 && shown.out.contains("does not belong"),
        "{shown:?}"
    );
    assert_eq!(site.said(&plan).matches("NotReloaded").count(), 2);
    fs::remove_file(site.file("node.key")).unwrap();
    symlink("next.key", site.file("node.key")).unwrap();
    site.write("access.toml", rules);
    wait_until("both are fixed", || problems() == 0);
    let renewed = security()["certificates"].clone();
    assert_ne!(renewed, before);
    pki::issue(site.path(), "node", "ca", "DNS:elsewhere.example");
    let problem = || security()["problems"].to_string();
    wait_until("another host is refused", || {
        problem().contains("does not name")
    });
    assert_eq!(security()["certificates"], renewed);
}

/// Writes `node.pem` and `node.key`, valid for these seconds since the Unix epoch.
fn certify(site: &Site, from_s: u64, to_s: u64) {
    let mut wanted = rcgen::CertificateParams::new(["127.0.0.1".to_owned()]).unwrap();
    let at = |seconds| rcgen::date_time_ymd(1970, 1, 1) + Duration::from_secs(seconds);
    (wanted.not_before, wanted.not_after) = (at(from_s), at(to_s));
    let key = rcgen::KeyPair::generate().unwrap();
    site.write("new.der", wanted.self_signed(&key).unwrap().der());
    site.write("key.der", key.serialize_der());
    pki::openssl(site.path(), "x509 -inform der -in new.der -out node.pem");
    pki::openssl(site.path(), "pkey -inform der -in key.der -out node.key");
}

#[test]
fn a_new_certificate_is_used_only_while_it_is_valid() {
    let site = Site::new();
    let plan = Plan::of_init(&format!("[tls]\nmode = \"accept\"\n{CERTIFIED}"));
    let _node = site.start(&plan);
    let security = || site.status(&plan, "")["security"].clone();
    let now_s = || std::time::UNIX_EPOCH.elapsed().unwrap().as_secs();
    let before = security()["certificates"].clone();
    certify(&site, now_s() - 7200, now_s() - 3600);
    wait_until("it is refused", || {
        security()["problems"].to_string().contains("has expired")
    });
    assert_eq!(security()["certificates"], before);
    let begins_s = now_s() + 4;
    certify(&site, begins_s, begins_s + 3600);
    wait_until("it is used", || security()["certificates"] != before);
    assert!(now_s() >= begins_s);
}

#[test]
fn check_names_what_was_probably_not_meant() {
    let site = Site::new();
    let rules = "[a]\ncertificates = [\"a.example\"]\nread = [2]\n[Anonymous]\n";
    site.write("access.toml", rules);
    site.token("b", "--read");
    pki::issue(site.path(), "node", "ca", "DNS:elsewhere.example");
    let check = |mode: &str| {
        let more = format!("[access]\nfile = \"access.toml\"\n[tls]\n{CERTIFIED}{mode}");
        let [plan] = Plan::cluster(1, &more);
        site.run(&format!("check --config {}", site.configure(&plan)))
            .ok()
    };
    let said = check("") + &check("mode = \"accept\"");
    for doubt in [
        "nothing is encrypted",
        "clients will refuse",
        "[b] has a token",
        "[a] has a certificate",
        "[a] lists a shard",
        "[Anonymous] applies to nobody",
    ] {
        assert!(said.contains(doubt), "{doubt}: {said}");
    }
    let token = site.read("b.token");
    let pasted = site.run(&format!("status --node 127.0.0.1:1 --token-file {token}"));
    assert!(
        pasted.code == 2 && !pasted.err.contains(token.trim()),
        "{pasted:?}"
    );
}

#[test]
fn unsafe_settings_and_unusable_files_stop_the_start() {
    let site = Site::new();
    site.write("rules.toml", "[anonymous]");
    site.write("empty.toml", "# Nobody.");
    pki::issue(site.path(), "elsewhere", "ca", "DNS:elsewhere.example");
    pki::openssl(site.path(), "x509 -in node.pem -outform der -out node.der");
    pki::openssl(
        site.path(),
        "pkey -in node.key -aes128 -passout pass:word -out locked.key",
    );
    let tls = format!("[tls]\nmode = \"require\"\n{CERTIFIED}");
    let (rules, with_ca) = (
        "[access]\nfile = \"rules.toml\"\n",
        tls.clone() + "node_ca_file = \"ca.pem\"\n",
    );
    let bucket = "[bucket]\nname = \"a\"\ntoken_file = \"secret\"\n";
    for (has_secret, more, word) in [
        (true, tls.replace("require", "on"), "off, accept or require"),
        (true, "[tls]\nmode = \"accept\"\n".to_owned(), "tls.clients"),
        (true, tls.replace("key_file", "#"), "tls.key_file"),
        (false, tls.clone(), "impostor"),
        (false, rules.to_owned(), "posing as a node"),
        (
            false,
            with_ca.replace("require", "accept") + rules,
            "posing as a node",
        ),
        (true, format!("{rules}{bucket}"), "bucket.token_file"),
        (true, rules.replace("rules.toml", ""), "must not be empty"),
        (true, rules.replace("rules", "empty"), "no names"),
        (true, tls.replace("node.pem", "node.key"), "holds a key"),
        (true, rules.replace("rules", "missing"), "missing.toml"),
        (true, rules.replace("rules.toml", "."), "not a regular file"),
        (
            true,
            tls.replace("node.pem", "node.der"),
            "holds no certificate",
        ),
        (true, tls.replace("node.key", "locked.key"), "passphrase"),
        (true, tls.replace("node.key", "ca.key"), "does not belong"),
        (
            true,
            with_ca.replace("\"node.", "\"elsewhere."),
            "other nodes would refuse it",
        ),
    ] {
        let [mut plan, _] = Plan::cluster(1, &more);
        plan.has_secret = has_secret;
        let serve = site.command(&format!("serve --config {}", site.configure(&plan)));
        crate::support::refuses(serve, &[word]);
        assert_eq!(site.run("check --config 1-1.toml").code, 2, "{more}");
        assert!(!site.file("data-1-1").exists());
    }
}

#[test]
fn files_work_as_people_save_them() {
    let site = Site::new();
    let rsa = "req -x509 -newkey rsa:2048 -nodes -subj /CN=n -keyout rsa.key -out rsa.pem \
               -CA mid.pem -CAkey mid.key -addext basicConstraints=CA:FALSE \
               -addext subjectAltName=IP:127.0.0.1";
    let mid = "req -x509 -newkey ed25519 -nodes -subj /CN=mid -keyout mid.key -out mid.pem \
               -CA ca.pem -CAkey ca.key";
    pki::openssl(site.path(), mid);
    pki::openssl(site.path(), rsa);
    let key = pki::openssl(site.path(), "rsa -in rsa.key -traditional");
    let described = pki::openssl(site.path(), "x509 -in rsa.pem -text");
    site.write("all.pem", key + &described + &site.read("mid.pem"));
    site.token("admin", "--status");
    for name in ["all.pem", "ca.pem", "access.toml", "admin.token"] {
        let text = site.read(name).trim_end().replace('\n', "\r\n");
        site.write(name, text);
    }
    site.token("admin", "--read");
    let more = "[tls]\nmode = \"require\"\ncert_file = \"all.pem\"\nkey_file = \"all.pem\"\n\
                node_ca_file = \"ca.pem\"\n[access]\nfile = \"access.toml\"\n";
    let plan = Plan::of_init(more);
    let _node = site.start(&plan);
    let status = site.status(&plan, "--ca-file ca.pem --token-file admin.token");
    assert_eq!(
        status["security"]["certificates"][1]["file"],
        "tls.node_ca_file"
    );
}

#[test]
fn token_new_keeps_the_rest_of_the_file() {
    let site = Site::new();
    let before = "# Who may do what.\n[billing]\nread = [2, 0] # not 1\n";
    site.write("real.toml", before);
    fs::set_permissions(site.file("real.toml"), fs::Permissions::from_mode(0o640)).unwrap();
    symlink("real.toml", site.file("access.toml")).unwrap();
    for (words, why) in [
        ("a", "no right"),
        ("a.b --read", "letters"),
        ("anonymous --read", "without token"),
    ] {
        site.run(&format!("token new {words} --file access.toml"))
            .refused(2, &[why]);
        assert_eq!(site.read("access.toml"), before);
    }
    std::thread::scope(|scope| {
        for _ in 0..8 {
            scope.spawn(|| {
                site.run("token new billing --file access.toml --append=1")
                    .ok()
            });
        }
    });
    site.write("old.token", "test\n");
    assert_eq!(
        site.run("token new edge --from old.token --file access.toml --append")
            .ok(),
        ""
    );
    let after = site.read("real.toml");
    assert!(
        after.starts_with(before) && !after.contains("mr_"),
        "{after}"
    );
    assert_eq!(after.matches("sha256:").count(), 9);
    assert_eq!(
        fs::metadata(site.file("real.toml"))
            .unwrap()
            .permissions()
            .mode()
            & 0o777,
        0o640
    );
    let list = site.run("token list --file access.toml").ok();
    assert!(
        list.contains("append=1 read=0,2") && list.contains("sha256:9f86d081"),
        "{list}"
    );
}

#[test]
fn a_revoked_token_stops_working_and_the_others_go_on() {
    let site = Site::new();
    site.write("access.toml", "# Who may read.\n");
    let tokens = ["one", "two", "three"].map(|file| {
        site.token("reader", "--read");
        site.write(file, site.read("reader.token"));
        millrace::security::rules::hash(site.read(file).trim().as_bytes())
    });
    let plan = Plan::of_init("[access]\nfile = \"access.toml\"\n");
    let _node = site.start(&plan);
    let works = || {
        let read = |file| format!("read --node {} --token-file {file}", plan.address);
        ["one", "two", "three"].map(|file| site.run(&read(file)).code == 0)
    };
    let revoke = |words: &str| site.run(&format!("token revoke --file access.toml {words}"));
    let before = site.read("access.toml");
    revoke("raeder").refused(2, &["nothing was revoked"]);
    revoke("reader --hash 00000000").refused(2, &["no such token"]);
    assert_eq!(revoke("reader --hash sha256:").code, 2);
    assert_eq!(site.read("access.toml"), before);
    let by_hash = format!("--hash {}", &tokens[1][..15]);
    for (flags, left) in [
        ("--from one", [false, true, true]),
        (&by_hash, [false, false, true]),
        // The last token of the only name: the node must still take the file.
        ("", [false; 3]),
    ] {
        revoke(&format!("reader {flags}")).ok();
        wait_until("the node has the change", || works() == left);
    }
    assert!(site.read("access.toml").contains("# Who may read."));
    let mut unprinted = site.command("token new reader --file access.toml");
    unprinted.stdout(fs::File::create("/dev/full").unwrap());
    assert_eq!(unprinted.output().unwrap().status.code(), Some(1));
    site.write("access.toml", "# Nobody.");
    site.run("token list --file access.toml")
        .refused(2, &["no names"]);
    site.run("token revoke reader --file missing.toml")
        .refused(2, &["missing.toml"]);
}

#[test]
fn a_change_of_the_access_file_is_durable() {
    crate::need_strace();
    let site = Site::new();
    for action in ["new a --read", "revoke a"] {
        let mut traced = Command::new("strace");
        traced.current_dir(site.path());
        traced.args(["-y", "-o", "trace", "-e", "trace=fsync,/^rename"]);
        traced.args([env!("CARGO_BIN_EXE_millrace"), "token"]);
        traced
            .args(action.split(' '))
            .args(["--file", "access.toml"]);
        crate::support::succeeds(traced);
        let trace = site.read("trace");
        let folder = format!("{}>)", site.path().file_name().unwrap().display());
        let calls: Vec<&str> = trace.lines().collect();
        assert!(
            calls[0].contains(".new>)") && calls[1].starts_with("rename"),
            "{trace}"
        );
        assert!(
            calls[2].starts_with("fsync") && calls[2].contains(&folder),
            "{trace}"
        );
    }
}

#[test]
fn status_names_the_node_with_other_rules_and_a_shard_that_does_not_exist() {
    let site = Site::new();
    let rules = "[anonymous]\nstatus = true\nread = [1]\n";
    let mut plans = Plan::cluster::<3>(1, "");
    let _nodes = plans.each_mut().map(|plan| {
        let file = format!("access-{}.toml", plan.id);
        site.write(&file, format!("# The copy of node {}.\n{rules}", plan.id));
        plan.more = format!("[access]\nfile = {file:?}\ninsecure = true\n");
        site.start(plan)
    });
    let status = |flags| site.run(&format!("status --node {} {flags}", plans[0].address));
    assert!(!status("--wait 60").ok().contains("lists a shard"));
    site.edit("access-2.toml", "[1]", "[7]");
    let warning = "warning: node 2: in access.file, [anonymous] lists a shard";
    wait_until("the warning", || status("").out.contains(warning));
    let shown = status("");
    assert!(
        shown.code == 1 && shown.out.contains("rules of node 2 differ"),
        "{shown:?}"
    );
    assert_eq!(shown.out.matches("differ").count(), 1, "{shown:?}");
    wait_until("the log line", || {
        site.said(&plans[1]).contains("shards from 0 to 1")
    });
}

#[test]
fn check_fails_for_a_file_that_the_user_of_the_node_may_not_change() {
    use std::os::unix::process::CommandExt;
    crate::need_root();
    let site = Site::new();
    let [plan] = Plan::cluster(1, "");
    let node = site.start(&plan);
    site.feed(&format!("append --node {}", plan.address), "a")
        .ok();
    assert!(node.stop().success());
    // Root without its capabilities is bound by the modes of its own files.
    let check = || {
        let mut command = site.command("check --config 1-1.toml");
        // SAFETY: the call drops CAP_DAC_OVERRIDE for the program that is executed next.
        let drop_override = || match unsafe { libc::prctl(libc::PR_CAPBSET_DROP, 1, 0, 0, 0) } {
            0 => Ok(()),
            _ => Err(std::io::Error::last_os_error()),
        };
        // SAFETY: the closure makes one system call and touches no memory of the parent.
        unsafe { command.pre_exec(drop_override) };
        text(&finish(command).stdout)
    };
    assert!(check().contains("logs             ok"), "{}", check());
    for name in ["lock", "spare", "1-0", "1-0/checkpoint"] {
        let path = site.file("data-1-1").join(name);
        let before = fs::metadata(&path).unwrap().permissions();
        fs::set_permissions(&path, fs::Permissions::from_mode(0o500)).unwrap();
        assert!(
            check().contains(&format!("{name} (Permission denied")),
            "{}",
            check()
        );
        fs::set_permissions(&path, before).unwrap();
    }
}
