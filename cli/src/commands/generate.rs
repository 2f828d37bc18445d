//! `annulet generate`: shell completions and man pages, derived from the command-line parser.

use crate::command_line::Cli;
use crate::failure::{Exit, Failure};
use crate::output;
use clap::{Command, CommandFactory, Subcommand};
use clap_complete::Shell;
use clap_mangen::Man;
use std::path::{Path, PathBuf};

#[derive(Subcommand, Debug)]
pub(crate) enum GenerateCommand {
    /// Print the completion script for a shell
    Completions {
        /// Shell that will load the script
        shell: Shell,
    },
    /// Write one man page per command into a directory
    Man {
        /// Directory for the pages, created if missing; existing pages are replaced
        dir: PathBuf,
    },
}

pub(crate) fn run(command: &GenerateCommand) -> Result<Exit, Failure> {
    match command {
        GenerateCommand::Completions { shell } => {
            // The generator panics if a write fails, as it does on a closed pipe.
            let mut script = Vec::new();
            clap_complete::generate(*shell, &mut Cli::command(), "annulet", &mut script);
            output::bytes(&script)?;
        }
        GenerateCommand::Man { dir } => {
            std::fs::create_dir_all(dir).map_err(|error| Failure::unwritable(dir, &error))?;
            let mut root = Cli::command().disable_help_subcommand(true);
            root.build();
            write_pages(&root, dir)?;
        }
    }
    Ok(Exit::Done)
}

fn write_pages(command: &Command, dir: &Path) -> Result<(), Failure> {
    let page = Man::new(command.clone())
        .source(concat!("annulet ", env!("CARGO_PKG_VERSION")))
        .manual("Annulet Manual");
    page.generate_to(dir)
        .map_err(|error| Failure::unwritable(&dir.join(page.get_filename()), &error))?;
    command
        .get_subcommands()
        .filter(|subcommand| !subcommand.is_hide_set())
        .try_for_each(|subcommand| write_pages(subcommand, dir))
}
