use crate::args::Common;
use crate::failure::{Exit, Failure};

#[derive(clap::Args, Debug)]
pub(crate) struct BackupArgs {}

pub(crate) async fn run(_: BackupArgs, _: &Common) -> Result<Exit, Failure> {
    Err(Failure::usage("not implemented"))
}
