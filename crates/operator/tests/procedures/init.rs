//! `millrace init --join`: a refusal never uses up an id.

use crate::scene::Scene;
use crate::table::{Row, does, ends_when_killed};
use millrace_node::config::{Config, Overrides, load};
use millrace_node::init::{Purpose, Settings};
use millrace_operator::join::new_node::{self, Machine, Request, Role};
use millrace_operator::{Failure, Line, Order, Outcome, Reply, World};
use serde_json::json;
use std::path::Path;
use std::{fs, process, thread};

/// A machine without secrets, whose configuration is a real file.
struct Plain {
    has_old_secret: bool,
}

impl Machine for Plain {
    fn make_secrets(&mut self, _: &mut Settings) -> Result<(), Failure> {
        panic!("a node that joins makes no secrets")
    }

    fn take_secrets(&mut self, _: &mut Settings) -> Result<(), Failure> {
        Ok(())
    }

    fn write_rules(&mut self, _: &str, _: &mut Settings) -> Result<(), Failure> {
        panic!("the cluster has no rules")
    }

    fn write_config(&mut self, text: &str) -> Result<Config, Failure> {
        let name = format!("init-{}-{:?}.toml", process::id(), thread::current().id());
        let path = Path::new(env!("CARGO_TARGET_TMPDIR")).join(name);
        fs::write(&path, text)?;
        let overrides = Overrides {
            file: Some(path.clone()),
            ..Overrides::default()
        };
        let config = load(&overrides, std::iter::empty());
        fs::remove_file(path)?;
        Ok(config?)
    }

    fn is_secret_refused(&mut self, _: &Config, _: &str) -> Result<bool, Failure> {
        Ok(self.has_old_secret)
    }
}

fn join(world: &mut dyn World, id: Option<u32>, has_old_secret: bool) -> Result<(), Failure> {
    let request = Request {
        address: "127.0.0.1:7400",
        role: Role::Member("n12:1", id),
        chosen: &[("node.data_dir".to_owned(), "data".to_owned())],
    };
    let (machine, settings) = (
        &mut Plain { has_old_secret },
        Settings::new(request.address)?,
    );
    let (config, _) = new_node::run(world, machine, &request, settings)?;
    Ok(world.say(Line::Text(format!("node {}", config.node.id)))?)
}

/// Another machine takes the id 4 between the preview and the reservation.
fn invite(_: &mut Scene, _: u32, order: &Order) -> Outcome {
    let id = 4 + u32::from(matches!(order, Order::Invite(Purpose::NewId)));
    let nodes = json!({ "1": "n11:1", "2": "n12:1", "3": "n13:1" });
    let settings = json!({ "tls.mode": "off", "tls.clients": "off" });
    let invitation = json!({ "id": id, "nodes": nodes, "settings": settings, "files": [] });
    Ok(Reply::Invitation(
        serde_json::from_value(invitation).unwrap(),
    ))
}

#[test]
fn the_id_is_reserved_last_and_only_for_a_further_node() {
    let mut scene = Scene::of(3);
    scene.on_order(invite);
    let add = |world: &mut dyn World| join(world, None, false);
    let rows: &[Row] = &[
        (
            "11 <- Invite(Preview)\n11 <- Invite(NewId)\nText(node 5)",
            |it| it,
        ),
        ("12 <- Invite(NewId) .. done", |it| it.kill(11)),
    ];
    does(&scene, add, rows);
    ends_when_killed(&scene, add);
    let rows: &[Row] = &[("Invite(Preview)\nFinal .. has another secret", |it| it)];
    does(&scene, |world| join(world, None, true), rows);
    let rows: &[Row] = &[
        ("Invite(Settings)\nText(node 3)", |it| it.kill(13)),
        ("node 3 was removed", |it| {
            it.set(1, "resize.removed", json!([3]))
        }),
    ];
    does(&scene, |world| join(world, Some(3), false), rows);
}
