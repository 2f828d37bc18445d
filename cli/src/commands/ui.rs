use crate::args::Common;
use crate::failure::{Exit, Failure};

#[derive(clap::Args, Debug)]
pub(crate) struct UiArgs {}

pub(crate) async fn run(_: UiArgs, _: &Common) -> Result<Exit, Failure> {
    Err(Failure::usage("not implemented"))
}
