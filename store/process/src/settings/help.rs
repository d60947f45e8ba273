//! Groups the flags in a server's help.

use clap::{Arg, Command};

/// The headings, each with the prefixes of its flags. The flags for a first start come before them.
const GROUPS: [(&str, &str); 5] = [
    ("Redis", "resp-"),
    ("Security", "tls insecure allowed- connections- audit-"),
    ("Logs and traces", "log- slow- otlp- trace-"),
    (
        "Regions",
        "region- hibernate- lease- shards verify- compare-",
    ),
    ("Timeouts", "connect- ping- shutdown- founding-"),
];

/// Puts the required flags first, and the rarely needed ones under headings.
pub(super) fn grouped(command: Command) -> Command {
    command.mut_args(|arg: Arg| {
        let name = arg.get_long().unwrap_or_default();
        let group = GROUPS
            .iter()
            .find(|(_, prefixes)| prefixes.split(' ').any(|it| name.starts_with(it)));
        let order = if arg.is_required_set() {
            0
        } else {
            arg.get_display_order() + 1
        };
        arg.help_heading(group.map(|it| it.0)).display_order(order)
    })
}
