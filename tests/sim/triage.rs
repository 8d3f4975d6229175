use crate::runs::seed::{self, Shape, Wanted};
use crate::runs::{complain, number, run};
fn script(
    seed: u64,
    trace: crate::scenarios::Traced,
) -> Result<crate::runs::report::Report, crate::checks::verdict::Verdict> {
    let w = match std::env::var("W").unwrap_or_default().as_str() {
        "set" => Wanted::of(Shape::Set, false),
        "rset" => Wanted::of(Shape::Set, true),
        "mesh" => Wanted::of(Shape::Mesh, false),
        "star" => Wanted::of(Shape::Star, false),
        "rstar" => Wanted::of(Shape::Star, true),
        _ => Wanted {
            least_acked: 200,
            ..Wanted::ANY
        },
    };
    seed::run(w, seed, trace)
}
#[test]
#[ignore]
fn triage() {
    if let Some(seed) = number("SEED") {
        if let Err(v) = run(script, seed, 0).0 {
            complain(script, "t", (seed, 0), &v);
        }
        return;
    }
    let mut sum = crate::runs::report::Report::default();
    for seed in number("A").unwrap_or(0)..number("B").unwrap() {
        match run(script, seed, 0).0 {
            Ok(r) => sum.add(&r),
            Err(v) => println!(
                "FAIL {seed} {}",
                v.to_string()
                    .replace('\n', " ")
                    .chars()
                    .take(230)
                    .collect::<String>()
            ),
        }
    }
    if number("T").is_some() {
        println!(
            "{sum}\n{}{}",
            sum.table_of(&crate::runs::report::OF_STARS),
            sum.pairs
        );
    }
}
