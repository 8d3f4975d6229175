//! The commands as help, completion and the manual pages show them.

use super::Arguments;
use clap::{Arg, Command, CommandFactory};

/// Every visible command, by job.
const GROUPS: [(&str, &str); 8] = [
    ("Start", "init serve check config completion"),
    ("Records", "append read stream cursor gateway"),
    ("Run a cluster", "status node backup finalize"),
    ("Who may use it", "token secrets close"),
    ("Other sites", "star forward"),
    (
        "After a loss or damage",
        "recover restore scrub salvage dump diverge",
    ),
    ("One link or leader", "link promote"),
    ("Where `node` is not enough", "replace resize"),
];

/// Not for parsing: `cli.rs` needs the error about a missing `--node`, to look for the local node.
pub(super) fn shown() -> Command {
    let all = Arguments::command();
    let (header, literal) = (
        all.get_styles().get_header(),
        all.get_styles().get_literal(),
    );
    let mut template = "{about}\n\n{usage-heading} {usage}\n".to_owned();
    for (title, names) in GROUPS {
        template += &format!("\n{header}{title}:{header:#}\n");
        for name in names.split(' ') {
            let about = all.find_subcommand(name).and_then(Command::get_about);
            template += &format!(
                "  {literal}{name:<12}{literal:#}{}\n",
                about.expect("it is a command")
            );
        }
    }
    template += &format!("\n{header}Options:{header:#}\n{{options}}");
    with_optional_node(all.help_template(template))
}

fn with_optional_node(command: Command) -> Command {
    let optional = |it: Arg| {
        if it.get_id() == "addresses" {
            it.required(false)
        } else {
            it
        }
    };
    command
        .mut_args(optional)
        .mut_subcommands(with_optional_node)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_command_is_in_one_group() {
        let help = shown().render_help().to_string();
        for command in shown().get_subcommands().filter(|it| !it.is_hide_set()) {
            let name = command.get_name();
            assert_eq!(help.matches(&format!("\n  {name} ")).count(), 1, "{name}");
        }
        assert!(help.contains("--token-file"), "{help}");
    }

    #[test]
    fn a_usage_line_does_not_require_the_node() {
        let help = shown().try_get_matches_from(["millrace", "node", "remove", "--help"]);
        let help = help.unwrap_err().to_string();
        assert!(help.contains("node remove [OPTIONS] <ID>...\n"), "{help}");
    }
}
