use crate::args::Common;
use crate::failure::{Exit, Failure};

#[derive(clap::Args, Debug)]
pub(crate) struct InitArgs {}

pub(crate) fn run(_: &InitArgs, _: &Common) -> Result<Exit, Failure> {
    Err(Failure::usage("not implemented"))
}
