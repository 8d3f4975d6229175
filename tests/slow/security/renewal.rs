//! The manual's renewal of certificates and change of a CA, in a star with a bucket.
//!
//! The primary has two nodes, so it commits only while both accept each other. Its node 2 forwards
//! to a central node. Open connections outlive a renewal, so each step ends with restarts.

use crate::pki;
use crate::security::kit::{Plan, Site, free_address, http};
use crate::security::wire::make_star;
use crate::support::{Node, wait_until};

const FLAGS: &str = "--ca-file trusted.pem";

struct Star {
    site: Site,
    /// Nodes 1 and 2 of the primary, the secondary, and the central node.
    plans: [Plan; 4],
    nodes: [Option<Node>; 4],
    /// The buckets of node 2 and of the central node.
    apis: [String; 2],
}

impl Star {
    fn start() -> Star {
        let site = Site::new();
        site.write("trusted.pem", site.read("ca.pem"));
        let ([one, mut two], [mut mirror]) = (Plan::cluster(1, ""), Plan::cluster(2, ""));
        let ([mut central], apis) = (Plan::cluster(3, ""), [free_address(), free_address()]);
        mirror.more = format!("[star]\norigin = 1\njoin = [{:?}]\n", one.address);
        central.more = format!("[bucket]\nname = \"central\"\nlisten = {:?}\n", apis[1]);
        two.more = format!(
            "[bucket]\nname = \"edge\"\nlisten = {:?}\n[[forward]]\nname = \"up\"\n\
             url = \"https://{}\"\nbucket = \"central\"\nca_file = \"trusted.pem\"\n",
            apis[0], apis[1]
        );
        let mut plans = [one, two, mirror, central];
        for (index, plan) in plans.iter_mut().enumerate() {
            pki::issue(site.path(), &format!("n{index}"), "ca", "IP:127.0.0.1");
            plan.has_secret = false;
            plan.more += &format!(
                "[tls]\nmode = \"require\"\ncert_file = \"n{index}.pem\"\n\
                 key_file = \"n{index}.key\"\nnode_ca_file = \"trusted.pem\"\n"
            );
        }
        let nodes = plans.each_ref().map(|plan| Some(site.start(plan)));
        let [one, two, mirror, _] = plans.each_ref().map(|plan| &plan.address[..]);
        make_star(&site, FLAGS, [one, two], mirror);
        Star {
            site,
            plans,
            nodes,
            apis,
        }
    }

    /// Waits until a node uses the file whose first certificate is that of `NAME.pem`.
    fn wait_for(&self, index: usize, name: &str) {
        let words = format!("x509 -in {name}.pem -noout -serial");
        let serial = pki::openssl(self.site.path(), &words);
        wait_until(&format!("node {index} uses {name}.pem"), || {
            let security = self.site.status(&self.plans[index], FLAGS)["security"].to_string();
            security.contains(&serial.trim()["serial=".len()..])
        });
    }

    fn renew(&self, index: usize, ca: &str) {
        let name = format!("n{index}");
        pki::issue(self.site.path(), &name, ca, "IP:127.0.0.1");
        self.wait_for(index, &name);
    }

    fn trust(&self, cas: &[&str]) {
        let files = cas.iter().map(|ca| self.site.read(&format!("{ca}.pem")));
        self.site.write("trusted.pem", files.collect::<String>());
        (0..4).for_each(|index| self.wait_for(index, cas[0]));
    }

    fn restart(&mut self, index: usize) {
        assert!(self.nodes[index].take().unwrap().stop().success());
        self.nodes[index] = Some(self.site.start(&self.plans[index]));
    }

    /// Writes through the bucket, and waits until the record is mirrored and forwarded.
    fn carries(&self, entry: &str) {
        let who = millrace::Credentials::tls(self.site.file("trusted.pem")).unwrap();
        let ask = |api: &String, request: String, body: &str| {
            wait_until("the bucket's port", || {
                std::net::TcpStream::connect(api).is_ok()
            });
            http(&who, api, &request, "", body).0
        };
        wait_until(&format!("{entry} is written"), || {
            let write = format!("POST /api/v1/b/edge/{entry}?ts=1");
            matches!(ask(&self.apis[0], write, entry), 200 | 409)
        });
        wait_until(&format!("{entry} is mirrored"), || {
            let mirror = &self.plans[2].address;
            let read = |shard| format!("read --shard {shard} --node {mirror} {FLAGS}");
            (0..2).any(|shard| self.site.run(&read(shard)).out.contains(entry))
        });
        wait_until(&format!("{entry} is forwarded"), || {
            ask(&self.apis[1], format!("GET /api/v1/b/central/{entry}"), "") == 200
        });
    }
}

#[test]
fn a_task_that_refuses_the_targets_certificate_says_what_to_change() {
    let mut star = Star::start();
    let trusting = star.plans[1].more.clone();
    let who = millrace::Credentials::tls(star.site.file("trusted.pem")).unwrap();
    pki::authority(star.site.path(), "other");
    let mistakes = [
        ("\nca_file = \"trusted", "\nca_file = \"other", "ca_file"),
        ("https://127.0.0.1", "https://localhost", "subjectAltName"),
        ("\nca_file = \"trusted", "\n# \"trusted", "ca_file"),
    ];
    for (right, wrong, fix) in mistakes {
        star.plans[1].more = trusting.replace(right, wrong);
        star.restart(1);
        wait_until("a record waits", || {
            let write = "POST /api/v1/b/edge/a?ts=1";
            std::net::TcpStream::connect(&star.apis[0]).is_ok()
                && matches!(http(&who, &star.apis[0], write, "", "a").0, 200 | 409)
        });
        wait_until(&format!("the fix has `{fix}`"), || {
            let status = star.site.status(&star.plans[1], FLAGS);
            let said = status["bucket"]["tasks"][0]["fix"].to_string();
            said.contains(fix)
        });
    }
    star.plans[1].more = trusting;
    star.restart(1);
    star.carries("a");
}

#[test]
fn certificates_and_their_ca_are_changed_in_a_star_with_a_bucket() {
    let mut star = Star::start();
    star.carries("first");
    (0..4).for_each(|index| star.renew(index, "ca"));
    star.restart(0);
    star.carries("renewed");

    pki::authority(star.site.path(), "next");
    // A certificate that comes before its CA is refused, and is used once the CA is there.
    pki::issue(star.site.path(), "n2", "next", "IP:127.0.0.1");
    wait_until("it is refused", || {
        let security = star.site.status(&star.plans[2], FLAGS)["security"].to_string();
        security.contains("list its CA in tls.node_ca_file")
    });
    star.trust(&["next", "ca"]);
    star.wait_for(2, "n2");
    star.renew(1, "next");
    star.restart(0);
    star.carries("mixed");

    [0, 3]
        .into_iter()
        .for_each(|index| star.renew(index, "next"));
    star.trust(&["next"]);
    // Node 2 and the secondary have run since the start, with only the old CA at that time.
    [0, 3].into_iter().for_each(|index| star.restart(index));
    star.carries("changed");
    for plan in &star.plans {
        let status = format!("status --wait 60 --node {} {FLAGS}", plan.address);
        star.site.run(&status).ok();
        let old = format!("status --node {} --ca-file ca.pem", plan.address);
        star.site
            .run(&old)
            .refused(1, &["trust the CA that signed it"]);
    }
}
