//! Child processes that do not outlive their parent, however it ends.
//!
//! A parent that returns or panics kills its children by dropping them. A killed parent cannot, so every child asks the
//! kernel for SIGKILL on its parent's death. The wrapper command `seriatim check child` makes that request and then
//! execs the real command.

use std::fmt;
use std::io;
use std::os::unix::process::CommandExt;
use std::process::{Command, Stdio};

use rustix::process::{Pid, Resource, Rlimit, Signal, getpid, getppid, set_parent_process_death_signal, setrlimit};
use seccompiler::{BpfProgram, SeccompAction, SeccompFilter, TargetArch};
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
    fn impose(self) -> Result<(), Box<dyn std::error::Error + Send + Sync>> {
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

impl fmt::Display for Denied {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        value_name(self, f)
    }
}

/// Restrictions and options for a child process.
#[derive(Clone, Copy, Debug, Default)]
pub struct Restrictions {
    /// How io_uring is denied, if at all.
    pub denied: Option<Denied>,
    /// Limit for open files, including sockets.
    pub files: Option<u64>,
    /// The process whose network namespace the child joins.
    pub network: Option<u32>,
    /// The program to run instead of this one.
    pub program: Option<&'static str>,
}

/// Arguments of the internal wrapper command.
#[derive(Clone, Debug, clap::Args)]
pub struct ChildArgs {
    /// Have the kernel deny io_uring to the command.
    #[arg(long, value_enum)]
    deny: Option<Denied>,
    /// Files that the command may have open.
    #[arg(long)]
    files: Option<u64>,
    /// The process whose network namespace the command joins.
    #[arg(long)]
    network: Option<u32>,
    /// The program to run instead of this one.
    #[arg(long)]
    program: Option<String>,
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
pub fn exec_child(args: &ChildArgs) -> io::Error {
    if let Err(error) = set_parent_process_death_signal(Some(Signal::KILL)) {
        return error.into();
    }
    if let Some(files) = args.files
        && let Err(error) = setrlimit(Resource::Nofile, Rlimit { current: Some(files), maximum: Some(files) })
    {
        return error.into();
    }
    if let Some(network) = args.network
        && let Err(error) = network::enter(network)
    {
        return error;
    }
    if let Some(denied) = args.deny
        && let Err(error) = denied.impose()
    {
        return io::Error::other(error);
    }
    // The parent may have died before the signal was requested.
    if getppid() != Pid::from_raw(args.parent) {
        return io::Error::other("the parent is gone");
    }
    match args.program.as_ref().map_or_else(std::env::current_exe, |program| Ok(program.into())) {
        Ok(exe) => Command::new(exe).args(&args.command).exec(),
        Err(error) => error,
    }
}

/// Starts a subcommand of this program; see [`command`].
pub fn start<A: AsRef<str>>(
    arguments: impl IntoIterator<Item = A>,
    set_up: impl FnOnce(&mut Command) -> &mut Command,
) -> io::Result<Process> {
    let arguments = arguments.into_iter().map(|argument| argument.as_ref().to_string());
    Process::spawn(set_up(command(Restrictions::default())?.args(arguments)))
}

/// The wrapper command, which lacks only the child's arguments.
///
/// The thread that spawns it must live as long as the child: the kernel sends the parent-death signal when that thread
/// exits.
pub fn command(restrictions: Restrictions) -> io::Result<Command> {
    let mut command = Command::new(std::env::current_exe()?);
    command.args(["check", "child", "--parent", &getpid().as_raw_nonzero().to_string()]);
    if let Some(denied) = restrictions.denied {
        command.args(["--deny", &denied.to_string()]);
    }
    if let Some(files) = restrictions.files {
        command.args(["--files", &files.to_string()]);
    }
    if let Some(network) = restrictions.network {
        command.args(["--network", &network.to_string()]);
    }
    if let Some(program) = restrictions.program {
        command.args(["--program", program]);
    }
    // A separate process group, so that Ctrl-C reaches only the parent.
    command.arg("--").stdin(Stdio::null()).process_group(0);
    Ok(command)
}
