use crate::failure::{Exit, Failure};

#[derive(clap::Subcommand, Debug)]
pub(crate) enum GenerateCommand {
    Man,
}

pub(crate) fn run(_: &GenerateCommand) -> Result<Exit, Failure> {
    Err(Failure::usage("not implemented"))
}
