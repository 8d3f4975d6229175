//! `millrace token new|revoke|list`. The access files have tokens for `operator` and `shop`.

use crate::scene::{Scene, address, addresses};
use crate::star::star;
use crate::table::{Command, Row, does, refuses};
use millrace_node::security::grants;
use millrace_operator::tokens::change::{self, Revocation};
use millrace_operator::tokens::{self, Sites};
use millrace_operator::{Failure, Order, Outcome, Reply, World, stage};
use millrace_wire::grants::Grant;
use serde_json::json;

fn token(name: &str, hash: &str) -> Grant {
    Grant {
        hash: hash.to_owned(),
        is_revoked: false,
        name: name.to_owned(),
        rights: String::new(),
        expires_at_s: None,
    }
}

fn sites(world: &mut dyn World) -> Result<Sites, Failure> {
    let (own, peers) = (address(11), addresses(&[12]));
    let status = stage::once(world, |it| tokens::member(it, &own, &peers, (1, 0xc)))?;
    Sites::ask(world, &status)
}

fn revoke(name: &'static str) -> impl Command {
    move |world: &mut dyn World| {
        let sites = sites(world)?;
        let revocation = Revocation {
            name: name.to_owned(),
            hash_start: String::new(),
            last: false,
        };
        revocation.run(world, sites, 0)
    }
}

fn grant(hash: &'static str) -> impl Command {
    move |world: &mut dyn World| {
        let sites = sites(world)?;
        change::grant(world, sites, &token("till", hash), "")
    }
}

/// A node that stores only the entries that it is given.
fn store(scene: &mut Scene, at: u32, order: &Order) -> Outcome {
    if !scene.nodes.contains_key(&at) {
        return Err(Failure::temporary("it is down".to_owned()));
    }
    let list = json!({ "ids": [at / 10, at % 10], "stored": [], "of_file": [],
        "visitors": [], "has_tls": false });
    let mut list: grants::TokenList = serde_json::from_value(list).unwrap();
    list.of_file = [token("operator", "aa"), token("shop", "ab")]
        .map(grants::Row)
        .into();
    if let Order::Tokens(entries) = order {
        list.stored = entries.iter().cloned().map(grants::Row).collect();
    }
    Ok(Reply::Tokens(list))
}

#[test]
fn a_change_of_tokens_must_reach_every_site() {
    let rows: &[Row] = &[
        ("after 15 s .. cluster 2 .. has not stored", |it| it),
        ("has its own tokens .. done", |it| {
            it.set(1, "security.own_grants", true)
        }),
        ("12 <- Tokens([Grant .. Final .. accept them until", |it| {
            it.kill(11).set(1, "star", ())
        }),
    ];
    does(star().on_order(store), revoke("shop"), rows);
    let rows: &[Row] = &[
        ("Input .. is no member", |it| it.blank(11, 1)),
        ("nothing was changed .. refused", |it| {
            it.on_order(|_, _, _| Err(Failure::new("refused".to_owned())))
        }),
    ];
    refuses(&star(), revoke("shop"), rows);
}

#[test]
fn a_change_that_would_do_harm_or_nothing_is_refused() {
    let mut scene = Scene::of(3);
    scene.on_order(store);
    refuses(
        &scene,
        revoke("operator"),
        &[("Input .. pass --last", |it| it)],
    );
    refuses(
        &scene,
        revoke("till"),
        &[("Input .. no such token", |it| it)],
    );
    refuses(&scene, grant("ab"), &[("Input .. never changes", |it| it)]);
}

#[test]
fn a_silent_node_fails_a_list_but_no_new_token() {
    let mut scene = Scene::of(3);
    scene.on_order(store).kill(13);
    does(
        &scene,
        grant("ac"),
        &[("on 2 node(s) .. when it is back .. done", |it| it)],
    );
    let list = |world: &mut dyn World| sites(world).and_then(|it| change::list(world, &it));
    refuses(
        &scene,
        list,
        &[("may lack the changes .. it is down", |it| it)],
    );
}
