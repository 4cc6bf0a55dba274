//! Child processes that do not outlive their parent, however it ends.
//!
//! A parent that returns or panics kills its children by dropping them. One that is killed itself cannot, so every child
//! asks the kernel for a SIGKILL when its parent dies. It does so between fork and exec, in a step that is a program
//! of its own: `seriatim check child` asks, and then becomes what it was told to be.

use std::fmt;
use std::io;
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, ExitStatus, Stdio};

use rustix::process::{
    Pid, Resource, Rlimit, Signal, getpid, getppid, kill_process, set_parent_process_death_signal, setrlimit,
};
use seccompiler::{BpfProgram, SeccompAction, SeccompFilter, TargetArch};

use super::network;

/// How a kernel keeps io_uring from a process.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Denied {
    /// A filter of system calls answers EPERM, as in many containers
    Eperm,
    /// A filter answers ENOSYS, as a kernel that was built without it
    Enosys,
    /// No memory may be locked
    Memlock,
}

impl Denied {
    /// From here on this process and what it becomes have to do without.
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
        super::value_name(self, f)
    }
}

/// What a child has to do without.
#[derive(Clone, Copy, Debug, Default)]
pub struct Confined {
    /// How the kernel keeps io_uring from it, if it does.
    pub denied: Option<Denied>,
    /// Files that it may have open, sockets included.
    pub files: Option<u64>,
    /// The process whose network it shares, in place of its parent's.
    pub network: Option<u32>,
    /// What it becomes, in place of this program.
    pub program: Option<&'static str>,
}

/// Becomes another subcommand that dies with its parent; for the checks' own use.
#[derive(Clone, Debug, clap::Args)]
pub struct ChildArgs {
    /// Have the kernel deny io_uring to the command.
    #[arg(long, value_enum)]
    deny: Option<Denied>,
    /// Files that the command may have open.
    #[arg(long)]
    files: Option<u64>,
    /// The process whose network the command shares.
    #[arg(long)]
    network: Option<u32>,
    /// What to become, in place of this program.
    #[arg(long)]
    program: Option<String>,
    /// Process id of the parent.
    #[arg(long)]
    parent: i32,
    /// The subcommand and its arguments.
    #[arg(trailing_var_arg = true, allow_hyphen_values = true, required = true)]
    command: Vec<String>,
}

/// Asks for the signal and becomes the command.
///
/// # Errors
/// If it cannot; it does not return otherwise.
pub fn become_child(args: &ChildArgs) -> io::Error {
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
    // The parent may have died before the kernel knew that this is of interest.
    if getppid() != Pid::from_raw(args.parent) {
        return io::Error::other("the parent is gone");
    }
    match args.program.as_ref().map_or_else(std::env::current_exe, |program| Ok(program.into())) {
        Ok(exe) => Command::new(exe).args(&args.command).exec(),
        Err(error) => error,
    }
}

/// A child process that is killed when this is dropped.
#[derive(Debug)]
pub struct Owned(Child);

impl Owned {
    /// Starts this program again, as the subcommand that `arguments` say.
    ///
    /// Must be called on a thread that lives as long as the children should: the kernel takes the death of the thread
    /// that started a child for that of the parent.
    ///
    /// # Errors
    /// If no process can be made.
    pub fn start<A: AsRef<str>>(
        arguments: impl IntoIterator<Item = A>,
        set_up: impl FnOnce(&mut Command) -> &mut Command,
    ) -> io::Result<Owned> {
        Owned::start_confined(Confined::default(), arguments, set_up)
    }

    /// As [`Owned::start`], for a child that has to do without something.
    ///
    /// # Errors
    /// If no process can be made.
    pub fn start_confined<A: AsRef<str>>(
        confined: Confined,
        arguments: impl IntoIterator<Item = A>,
        set_up: impl FnOnce(&mut Command) -> &mut Command,
    ) -> io::Result<Owned> {
        let mut command = Command::new(std::env::current_exe()?);
        command.args(["check", "child", "--parent", &getpid().as_raw_nonzero().to_string()]);
        if let Some(denied) = confined.denied {
            command.args(["--deny", &denied.to_string()]);
        }
        if let Some(files) = confined.files {
            command.args(["--files", &files.to_string()]);
        }
        if let Some(network) = confined.network {
            command.args(["--network", &network.to_string()]);
        }
        if let Some(program) = confined.program {
            command.args(["--program", program]);
        }
        command.arg("--");
        command.args(arguments.into_iter().map(|argument| argument.as_ref().to_string()));
        // In a process group of its own, so that Ctrl-C at the terminal reaches the parent alone.
        command.stdin(Stdio::null()).process_group(0);
        set_up(&mut command).spawn().map(Owned)
    }

    /// The process, for its pipes.
    pub fn pipes(&mut self) -> &mut Child {
        &mut self.0
    }

    /// How it ended, if it has.
    ///
    /// # Errors
    /// If the kernel does not say.
    pub fn ended(&mut self) -> io::Result<Option<ExitStatus>> {
        self.0.try_wait()
    }

    /// Sends it a signal.
    ///
    /// # Errors
    /// If it has ended.
    pub fn signal(&self, signal: Signal) -> io::Result<()> {
        let pid = Pid::from_raw(self.0.id().cast_signed()).expect("the id of a process");
        Ok(kill_process(pid, signal)?)
    }

    /// Sends SIGKILL and does not wait. Nothing happens if it has ended.
    pub fn strike(&mut self) {
        // The only error is that it has ended and was waited for.
        let _ = self.0.kill();
    }

    /// Kills it and waits for its end.
    pub fn kill(&mut self) {
        self.strike();
        let _ = self.0.wait();
    }
}

impl Drop for Owned {
    fn drop(&mut self) {
        self.kill();
    }
}
