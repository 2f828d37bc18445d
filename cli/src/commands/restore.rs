use crate::args::Common;
use crate::failure::{Exit, Failure};

#[derive(clap::Args, Debug)]
pub(crate) struct RestoreArgs {}

pub(crate) async fn run(_: RestoreArgs, _: &Common) -> Result<Exit, Failure> {
    Err(Failure::usage("not implemented"))
}
