//! The flags that commands share if they query a server and print a result.

use clap::Args;
use seriatim_console::output::OutputArgs;
use seriatim_console::target::TargetArgs;

#[derive(Args)]
pub struct CommonArgs {
    #[command(flatten)]
    pub target: TargetArgs,
    #[command(flatten)]
    pub output: OutputArgs,
}
