//! A folder with a CA, a secret and the files of some nodes, and commands that run in it.

use crate::pki;
use crate::support::{Node, PATIENCE, millrace, ports, text};
use lab::local::config::Config;
use lab::local::init::Home;
use millrace::client::driver::Credentials;
use millrace::transport::connect;
use serde_json::Value;
use std::fs::{self, File};
use std::io::{Read, Write};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

/// The files of a node that `ca` has signed.
pub const CERTIFIED: &str = "cert_file = \"node.pem\"\nkey_file = \"node.key\"\n";

pub struct Site(tempfile::TempDir);

/// How a command ended.
#[derive(Debug)]
pub struct Ran {
    pub code: i32,
    pub out: String,
    pub err: String,
}

impl Ran {
    #[track_caller]
    pub fn ok(self) -> String {
        assert_eq!(self.code, 0, "{self:?}");
        self.out
    }

    /// It ended with `code`, and its error has these words and a fix.
    #[track_caller]
    pub fn refused(&self, code: i32, words: &[&str]) {
        assert_eq!(self.code, code, "{self:?}");
        for word in words.iter().chain(&["fix: "]) {
            assert!(self.err.contains(word), "no `{word}` in {self:?}");
        }
    }
}

pub fn free_address() -> String {
    format!("127.0.0.1:{}", ports::reserve(1))
}

/// A node's configuration.
#[derive(Clone, Default)]
pub struct Plan {
    pub cluster: u32,
    pub id: usize,
    pub address: String,
    pub admin: String,
    /// Where this node believes that the nodes listen, from id 1 on.
    pub members: Vec<String>,
    pub has_secret: bool,
    /// Further sections.
    pub more: String,
    /// Whether `millrace init` founds the node, before `more` replaces its certificate or rules.
    pub is_of_init: bool,
}

impl Plan {
    const SMALL: &str =
        "cluster.shards=2 cluster.stream_shards=2 cores.count=1 log.segment_bytes=4194304";

    /// The nodes of a cluster with a secret and two shards. Node 1 leads shard 0.
    pub fn cluster<const N: usize>(cluster: u32, more: &str) -> [Plan; N] {
        let members = [(); N].map(|()| free_address());
        std::array::from_fn(|index| Plan {
            cluster,
            id: index + 1,
            address: members[index].clone(),
            admin: free_address(),
            members: members.to_vec(),
            has_secret: true,
            more: more.to_owned(),
            is_of_init: false,
        })
    }

    /// A single node of `init`, whose operator has brought files of their own.
    pub fn of_init(more: &str) -> Plan {
        let [mut plan] = Plan::cluster(1, more);
        plan.is_of_init = true;
        plan
    }

    fn name(&self) -> String {
        format!("{}-{}", self.cluster, self.id)
    }
}

impl Site {
    pub fn new() -> Site {
        let site = Site(tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap());
        pki::authority(site.path(), "ca");
        pki::issue(site.path(), "node", "ca", "IP:127.0.0.1");
        site.write("secret", "the secret of all nodes of this site");
        fs::set_permissions(site.file("secret"), fs::Permissions::from_mode(0o600)).unwrap();
        site
    }

    pub fn path(&self) -> &Path {
        self.0.path()
    }

    pub fn file(&self, name: &str) -> PathBuf {
        self.path().join(name)
    }

    pub fn read(&self, name: &str) -> String {
        fs::read_to_string(self.file(name)).unwrap()
    }

    pub fn write(&self, name: &str, bytes: impl AsRef<[u8]>) {
        fs::write(self.file(name), bytes).unwrap();
    }

    /// Replaces a part of a file.
    pub fn edit(&self, name: &str, from: &str, to: &str) {
        let text = self.read(name);
        assert!(text.contains(from), "no `{from}` in {text}");
        self.write(name, text.replace(from, to));
    }

    /// Adds a name to `access.toml`, and writes its token to `NAME.token`.
    pub fn token(&self, name: &str, rights: &str) {
        let token = self.run(&format!("token new {name} --file access.toml {rights}"));
        self.write(&format!("{name}.token"), token.ok());
    }

    /// Writes a configuration, and returns the name of its file.
    pub fn configure(&self, plan: &Plan) -> String {
        if plan.is_of_init {
            return self.configure_after_init(plan);
        }
        let (name, secret) = (plan.name(), "secret_file = \"secret\"\n");
        let mut text = format!(
            "[node]\nid = {}\ndata_dir = \"data-{name}\"\naddress = {:?}\nadmin = {:?}\n\
             admin_control = true\n[log]\nsegment_bytes = 4194304\n[link]\nretry_backoff_ms = 50\n\
             [cluster]\nid = {}\nshards = 2\nelection = false\n{}",
            plan.id,
            plan.address,
            plan.admin,
            plan.cluster,
            if plan.has_secret { secret } else { "" }
        );
        for (address, id) in plan.members.iter().zip(1..) {
            text += &format!("[[cluster.nodes]]\nid = {id}\naddress = {address:?}\n");
        }
        self.write(&format!("{name}.toml"), text + &plan.more);
        format!("{name}.toml")
    }

    fn configure_after_init(&self, plan: &Plan) -> String {
        let home = Home {
            folder: self.file(&format!("init-{}", plan.name())),
            data: self.file(&format!("data-{}", plan.name())),
            address: plan.address.clone(),
        };
        if !home.folder.exists() {
            let admin = format!("node.admin={} {}", plan.admin, Plan::SMALL);
            let settings = Vec::from_iter(admin.split(' ').map(str::to_owned));
            home.found(millrace(), &settings).unwrap();
        }
        let mut config = Config::read(&home.config_file()).unwrap();
        let own: Config = plan.more.parse().unwrap();
        if own.get("tls.mode").is_some() {
            // Clients then follow that mode.
            config.remove("tls.clients");
        }
        config.merge(&own);
        let name = plan.name() + ".toml";
        config.write(&self.file(&name)).unwrap();
        name
    }

    pub fn start(&self, plan: &Plan) -> Node {
        let mut command = self.command(&format!("serve --config {}", self.configure(plan)));
        let log = self.file(&(plan.name() + ".log"));
        if !log.exists() {
            crate::support::found_if_empty(&mut command);
        }
        command.stderr(File::create(log).unwrap());
        Node::spawn(command, &plan.address)
    }

    /// The log lines of a node.
    pub fn said(&self, plan: &Plan) -> String {
        self.read(&(plan.name() + ".log"))
    }

    pub fn command(&self, words: &str) -> Command {
        let mut command = millrace();
        command.current_dir(self.path());
        command.args(words.split_whitespace());
        command
    }

    pub fn run(&self, words: &str) -> Ran {
        self.feed(words, "")
    }

    /// Runs a command with this standard input.
    pub fn feed(&self, words: &str, input: &str) -> Ran {
        let mut command = self.command(words);
        command.stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = command.stdin(Stdio::piped()).spawn().unwrap();
        // A refused command does not read its input.
        let _ = child.stdin.take().unwrap().write_all(input.as_bytes());
        let output = child.wait_with_output().unwrap();
        Ran {
            code: output.status.code().unwrap(),
            out: text(&output.stdout),
            err: text(&output.stderr),
        }
    }

    pub fn status(&self, plan: &Plan, flags: &str) -> Value {
        let ran = self.run(&format!("status --json --node {} {flags}", plan.address));
        serde_json::from_str(&ran.ok()).unwrap()
    }

    pub fn tls(&self) -> Credentials {
        Credentials::tls(self.file("ca.pem")).unwrap()
    }

    /// TLS with the token of a name.
    pub fn tls_as(&self, name: &str) -> Credentials {
        let token = self.file(&format!("{name}.token"));
        self.tls().token_file(token).unwrap()
    }
}

/// The status and the whole answer of an HTTP request such as `GET /status`. `more` are header
/// lines.
pub fn http(
    who: &Credentials,
    address: &str,
    request: &str,
    more: &str,
    body: &str,
) -> (u16, String) {
    let tcp = connect(address, PATIENCE).unwrap();
    let mut stream = who.secure(tcp, address).unwrap();
    let token = who
        .bearer()
        .map(|it| format!("authorization: Bearer {it}\r\n"));
    let request = format!(
        "{request} HTTP/1.1\r\nhost: {address}\r\nconnection: close\r\n{}{more}\
         content-length: {}\r\n\r\n{body}",
        token.unwrap_or_default(),
        body.len()
    );
    stream.write_all(request.as_bytes()).unwrap();
    let mut answer = String::new();
    stream.read_to_string(&mut answer).unwrap();
    (answer[9..12].parse().unwrap(), answer)
}
