//! `completion`: generates shell completion scripts.

use clap::CommandFactory;
use clap_complete::Shell;
use tinykv_console::output;

use super::Cli;

/// Print a completion script; save it in your shell's completion directory
#[derive(Debug, clap::Args)]
pub(crate) struct Completion {
    #[arg(value_enum)]
    shell: Shell,
}

impl Completion {
    pub(crate) fn run(&self) {
        let mut script = Vec::new();
        clap_complete::generate(self.shell, &mut Cli::command(), "tinykv-ctl", &mut script);
        output::print_line(String::from_utf8_lossy(&script).trim_end());
    }
}
