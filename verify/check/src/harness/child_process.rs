//! Child processes that do not outlive their parent, however it ends.
//!
//! A parent that returns or panics kills its children by dropping them. A killed parent cannot, so every child asks the
//! kernel for SIGKILL on its parent's death. The wrapper command `seriatim check child` makes that request and then
//! execs the real command.

use std::io;
use std::os::unix::process::CommandExt;
use std::process::{Command, Stdio};

use rustix::process::{Pid, Resource, Rlimit, Signal, getpid, getppid, set_parent_process_death_signal, setrlimit};
use seccompiler::{BpfProgram, SeccompAction, SeccompFilter, TargetArch};
use seriatim_console::output::Outcome;
use seriatim_kit::Process;

use super::args::value_name;
use super::network;

/// Ways to deny io_uring to a process.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Denied {
    /// A seccomp filter returns EPERM, as in many containers
    Eperm,
    /// A seccomp filter returns ENOSYS, like a kernel built without io_uring
    Enosys,
    /// The limit for locked memory is 0
    Memlock,
}

impl Denied {
    /// Applies the restriction to this process; it persists across exec.
    fn impose(self) -> Result<(), Box<dyn std::error::Error>> {
        let code = match self {
            Denied::Eperm => rustix::io::Errno::PERM,
            Denied::Enosys => rustix::io::Errno::NOSYS,
            Denied::Memlock => {
                setrlimit(Resource::Memlock, Rlimit { current: Some(0), maximum: Some(0) })?;
                return Ok(());
            }
        };
        let arch = TargetArch::try_from(std::env::consts::ARCH)?;
        let rules = [(libc::SYS_io_uring_setup, Vec::new())].into_iter().collect();
        let answer = SeccompAction::Errno(code.raw_os_error() as u32);
        let program: BpfProgram = SeccompFilter::new(rules, SeccompAction::Allow, answer, arch)?.try_into()?;
        Ok(seccompiler::apply_filter(&program)?)
    }
}

/// Restrictions and options for a child process.
#[derive(Clone, Debug, Default, clap::Args)]
pub struct Restrictions {
    /// Have the kernel deny io_uring to the command.
    #[arg(long, value_enum)]
    pub deny: Option<Denied>,
    /// Files that the command may have open.
    #[arg(long)]
    pub files: Option<u64>,
    /// The process whose network namespace the command joins.
    #[arg(long)]
    pub network: Option<u32>,
    /// The program to run instead of this one.
    #[arg(long)]
    pub program: Option<String>,
}

/// Arguments of the internal wrapper command.
#[derive(Clone, Debug, clap::Args)]
pub struct ChildArgs {
    #[command(flatten)]
    restrictions: Restrictions,
    /// Process id of the parent.
    #[arg(long)]
    parent: i32,
    /// The subcommand and its arguments.
    #[arg(trailing_var_arg = true, allow_hyphen_values = true, required = true)]
    command: Vec<String>,
}

/// Requests the parent-death signal, applies the restrictions and execs the command.
///
/// Returns only on failure.
pub fn exec_child(args: &ChildArgs) -> Outcome {
    let Restrictions { deny, files, network, program } = &args.restrictions;
    set_parent_process_death_signal(Some(Signal::KILL))?;
    if files.is_some() {
        setrlimit(Resource::Nofile, Rlimit { current: *files, maximum: *files })?;
    }
    network.map(network::enter).transpose()?;
    deny.map(Denied::impose).transpose()?;
    // The parent may have died before the signal was requested.
    if getppid() != Pid::from_raw(args.parent) {
        return Err("the parent is gone".into());
    }
    let program = program.as_ref().map_or_else(std::env::current_exe, |program| Ok(program.into()))?;
    Err(Command::new(program).args(&args.command).exec().into())
}

/// Starts a subcommand of this program; see [`command`]. `set_up` adds its arguments.
pub fn start(set_up: impl FnOnce(&mut Command) -> &mut Command) -> io::Result<Process> {
    Process::spawn(set_up(&mut command(&Restrictions::default())?))
}

/// The wrapper command, which lacks only the child's arguments.
///
/// The thread that spawns it must live as long as the child: the kernel sends the parent-death signal when that thread
/// exits.
pub fn command(restrictions: &Restrictions) -> io::Result<Command> {
    let mut command = Command::new(std::env::current_exe()?);
    command.args(["check", "child", "--parent", &getpid().as_raw_nonzero().to_string()]);
    command.args(restrictions.deny.map(|deny| format!("--deny={}", value_name(deny))));
    command.args(restrictions.files.map(|files| format!("--files={files}")));
    command.args(restrictions.network.map(|network| format!("--network={network}")));
    command.args(restrictions.program.as_ref().map(|program| format!("--program={program}")));
    // A separate process group, so that Ctrl-C reaches only the parent.
    command.arg("--").stdin(Stdio::null()).process_group(0);
    Ok(command)
}
