//! Certificates that expire, or that clients refuse: what probes, `status` and `check` say of them.

use crate::pki::{self, Dated};
use crate::security::kit::{CERTIFIED, Plan, Site, http};
use crate::support::http::ask;
use crate::support::{refuses, wait_until};

const DAY: i64 = 86_400;
const YEAR: i64 = 365 * DAY;

fn single(mode: &str, more: &str) -> Plan {
    Plan::of_init(&format!("[tls]\nmode = {mode:?}\n{CERTIFIED}{more}"))
}

/// Writes `NAME.pem` with a chain, and `NAME.key` with the key of its first certificate.
fn install(site: &Site, name: &str, chain: &[&Dated]) {
    let pem: String = chain.iter().map(|it| it.pem.as_str()).collect();
    site.write(&format!("{name}.key"), chain[0].key_pem());
    site.write(&format!("{name}.pem"), pem);
}

#[track_caller]
fn check(site: &Site, plan: &Plan, code: i32, words: &str) {
    let ran = site.run(&format!("check --config {}", site.configure(plan)));
    assert!(
        ran.code == code && ran.out.contains(words),
        "{words}: {ran:?}"
    );
}

#[test]
fn a_certificate_that_expires_is_a_warning_and_then_a_problem() {
    let site = Site::new();
    let ca = Dated::authority("ca", -DAY..YEAR, None);
    install(&site, "ca", &[&ca]);
    install(&site, "node", &[&Dated::holder(-DAY..29 * DAY - 60, &ca)]);
    let plan = single("accept", "");
    check(
        &site,
        &plan,
        0,
        "but in tls.cert_file, the certificate expires within 29 days",
    );
    let _node = site.start(&plan);
    let status = |flags| site.run(&format!("status --node {} {flags}", plan.address));
    let shown = status("--wait 60").ok();
    assert!(shown.contains("warning: node 1: in tls.cert_file") && !shown.contains("all is well"));
    let logged = |words| wait_until(words, || site.said(&plan).contains(words));
    logged("expires within 29 days");
    let probe = |path| ask(&plan.admin, "GET", path);
    assert_eq!(probe("/healthz").0, 200);

    // A busy machine may need more than one try to put it in force before it expires.
    wait_until("a certificate with seconds left is in force", || {
        let problems = &site.status(&plan, "")["security"]["problems"];
        if problems[0].is_string() || status("").out.contains("29 days") {
            install(&site, "node", &[&Dated::holder(-DAY..4, &ca)]);
            std::thread::sleep(std::time::Duration::from_secs(1));
        }
        site.said(&plan).contains("CertificateUnusable")
    });
    let (code, body) = probe("/healthz");
    assert!(code == 503 && body.contains("has expired at") && body.contains("this machine's date"));
    assert!(
        probe("/metrics")
            .1
            .contains("millrace_security_problems 1\n")
    );
    // Clients without TLS are still served.
    assert_eq!((probe("/readyz").0, probe("/livez").0), (200, 200));
    assert_eq!(status("").code, 1);
    status("--ca-file ca.pem").refused(1, &["expired", "renew that certificate"]);
    check(&site, &plan, 2, "has expired at");

    install(&site, "node", &[&Dated::holder(-DAY..YEAR, &ca)]);
    wait_until("all is well", || {
        status("--ca-file ca.pem").out.contains("all is well")
    });
    assert_eq!(probe("/healthz").0, 200);
}

#[test]
fn a_node_that_no_client_can_reach_is_not_ready() {
    let site = Site::new();
    let ca = Dated::authority("ca", -YEAR..YEAR, None);
    install(&site, "node", &[&Dated::holder(-YEAR..-DAY, &ca)]);
    let plan = single("require", "");
    let _node = site.start(&plan);
    // Kubernetes does not verify the certificate of a probe either.
    let probe = |path: &str| {
        site.write("request", format!("GET {path} HTTP/1.0\r\n\r\n"));
        let mut client = std::process::Command::new("openssl");
        client.args(["s_client", "-quiet", "-connect", &plan.admin]);
        crate::support::text(&crate::support::feed(client, site.read("request")).stdout)
    };
    for path in ["/readyz", "/healthz"] {
        let answer = probe(path);
        assert!(answer.contains(" 503 "), "{answer}");
        assert_eq!(answer.matches("has expired at").count(), 1, "{answer}");
    }
    assert!(probe("/livez").contains(" 200 "));
}

#[test]
fn a_renewal_that_clients_would_refuse_changes_nothing_and_fails_the_check() {
    let site = Site::new();
    let ca = Dated::authority("ca", -YEAR..YEAR, None);
    let middle = |valid| Dated::authority("middle", valid, Some(&ca));
    let (good, old, early) = (middle(-DAY..YEAR), middle(-YEAR..-DAY), middle(DAY..YEAR));
    let holder = |issuer| Dated::holder(-DAY..YEAR, issuer);
    install(&site, "ca", &[&ca]);
    install(&site, "node", &[&holder(&good), &good, &ca]);
    let plan = single("require", "");
    let _node = site.start(&plan);
    let security = || site.status(&plan, "--ca-file ca.pem")["security"].clone();
    let before = security()["certificates"].clone();
    let is_refused = |words: &str| {
        wait_until(words, || security()["problems"].to_string().contains(words));
        assert_eq!(security()["certificates"], before);
        assert_eq!(
            http(&site.tls(), &plan.admin, "GET /healthz", "", "").0,
            503
        );
    };
    let (of_good, no_ca) = (
        holder(&good),
        Dated::signed("plain", -DAY..YEAR, Some(&ca), false),
    );
    for (chain, words) in [
        ([&holder(&old), &old], "certificate 2 of 2 has expired"),
        ([&holder(&early), &early], "2 of 2 is not valid before"),
        (
            [&Dated::holder(DAY..YEAR, &good), &good],
            "1 of 2 is not valid",
        ),
        ([&of_good, &middle(-DAY..YEAR)], "BadSignature"),
        (
            [&holder(&no_ca), &no_ca],
            "its issuer is not marked as a CA",
        ),
    ] {
        install(&site, "node", &chain);
        is_refused(words);
        check(&site, &plan, 2, words);
    }
    let new = "req -x509 -newkey ed25519 -nodes -subj /CN=node -keyout node.key -out node.pem \
               -CA ca.pem -CAkey ca.key -addext subjectAltName=IP:127.0.0.1";
    let for_clients = "-addext basicConstraints=CA:FALSE -addext extendedKeyUsage=clientAuth";
    for (flags, words) in [
        ("", "basicConstraints=CA:FALSE"),
        (for_clients, "serverAuth"),
    ] {
        pki::openssl(site.path(), &format!("{new} {flags}"));
        is_refused(words);
        check(&site, &plan, 2, words);
    }
    install(&site, "node", &[&of_good]);
    is_refused("lacks the intermediate");
    // The first part was saved without its last newline.
    site.write(
        "node.pem",
        format!("{}{}", of_good.pem.trim_end(), good.pem),
    );
    is_refused("cannot be read");
    install(&site, "node", &[&of_good, &good]);
    wait_until("it is in force", || security()["certificates"] != before);
}

#[test]
fn a_ca_that_is_not_valid_is_named() {
    let site = Site::new();
    let (old, new) = [("old", -YEAR..-DAY), ("new", -DAY..YEAR)]
        .map(|(name, valid)| Dated::authority(name, valid, None))
        .into();
    let early = Dated::authority("early", DAY..YEAR, None);
    install(&site, "node", &[&Dated::holder(-DAY..YEAR, &new)]);
    let plan = single("accept", "client_ca_file = \"clients.pem\"\n");
    for (cas, code, words) in [
        (&[&old][..], 2, "the certificate has expired"),
        (&[&early], 2, "the certificate is not valid before"),
        (
            &[&old, &new],
            0,
            "but in tls.client_ca_file, certificate 1 of 2 has expired",
        ),
    ] {
        install(&site, "clients", cas);
        check(&site, &plan, code, words);
    }
    // A wrong clock looks the same as a certificate of the future.
    install(&site, "node", &[&Dated::holder(DAY..YEAR, &new)]);
    let plan = single("require", "node_ca_file = \"clients.pem\"\n");
    let serve = site.command(&format!("serve --config {}", site.configure(&plan)));
    refuses(
        serve,
        &["not valid before", "this machine's date", "set the clock"],
    );
}

#[test]
fn a_client_learns_that_its_certificate_is_out_of_date() {
    let site = Site::new();
    let ca = Dated::authority("clients", -YEAR..YEAR, None);
    install(&site, "clients", &[&ca]);
    site.write(
        "access.toml",
        "[a]\ncertificates = [\"holder.example\"]\nread = true\n",
    );
    let more = "client_ca_file = 'clients.pem'\n[access]\nfile = 'access.toml'\nown_user = false\n";
    let plan = single("require", more);
    let _node = site.start(&plan);
    let read = |valid| {
        install(&site, "a", &[&Dated::holder(valid, &ca)]);
        let files = "--ca-file ca.pem --cert-file a.pem --key-file a.key";
        site.run(&format!("read --node {} {files}", plan.address))
    };
    read(-DAY..YEAR).ok();
    read(-YEAR..-DAY).refused(1, &["WrongCertificate", "expired at Unix time"]);
    read(DAY..YEAR).refused(1, &["WrongCertificate", "not valid before Unix time"]);
}
