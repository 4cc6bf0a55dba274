//! Runs the server of `server.rs` under callgrind, sends its commands, and reads the counts.

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdout, Command, Stdio};
use std::{env, fs};

use seriatim_core::WritePointer;

use crate::server::{APPLY, DUMP, DUMP_FUNCTION, ROLE};

/// A server under callgrind. It ends by itself when this process does, because its input then ends.
pub struct Counter {
    server: Child,
    answers: BufReader<ChildStdout>,
    address: SocketAddr,
    /// The path of callgrind's files. Each dump adds its number, from 1.
    output: PathBuf,
    dumps: u32,
}

impl Counter {
    /// Starts the server. Its database and callgrind's files go into `directory`.
    pub fn start(directory: &Path) -> Counter {
        let output = directory.join("callgrind");
        let mut server = Command::new("valgrind")
            // Valgrind runs one thread at a time. With fair scheduling, a thread that yields really lets another run.
            .args(["--quiet", "--tool=callgrind", "--fair-sched=yes"])
            .arg(format!("--dump-before={DUMP_FUNCTION}"))
            .arg(format!("--callgrind-out-file={}", output.display()))
            .arg(env::current_exe().expect("the program has a path"))
            .arg(ROLE)
            .arg(directory.join("database"))
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .expect("valgrind is installed");
        let mut answers = BufReader::new(server.stdout.take().expect("the output is a pipe"));
        let address = read_answer(&mut answers).parse().expect("the server prints its address");
        Counter { server, answers, address, output, dumps: 0 }
    }

    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// The instructions of all the server's threads since the previous call.
    pub fn take_instructions(&mut self) -> u64 {
        self.ask(DUMP);
        self.dumps += 1;
        let dump = fs::read_to_string(self.output.with_extension(self.dumps.to_string()));
        let dump = dump.unwrap_or_else(|error| panic!("callgrind has written no file at {DUMP_FUNCTION}: {error}"));
        let total = dump.lines().find_map(|line| line.strip_prefix("totals: "));
        total.and_then(|total| total.trim().parse().ok()).expect("callgrind's file has a total")
    }

    /// Returns when the store durably has all commits, of which `last` has the highest pointer. The result is the
    /// number of rows that the store has overwritten since the previous call.
    pub fn apply_up_to(&mut self, last: WritePointer) -> u64 {
        self.ask(&format!("{APPLY}{}", last.0)).parse().expect("the answer is a number")
    }

    /// Ends the server, and waits until callgrind has written its last file.
    pub fn stop(mut self) {
        // The wait begins by closing the server's input.
        let status = self.server.wait().expect("the server is a child of this process");
        assert!(status.success(), "the server has ended with {status}");
    }

    fn ask(&mut self, command: &str) -> String {
        let commands = self.server.stdin.as_mut().expect("the input is a pipe");
        commands.write_all(format!("{command}\n").as_bytes()).expect("the server runs");
        read_answer(&mut self.answers)
    }
}

fn read_answer(answers: &mut BufReader<ChildStdout>) -> String {
    let answer = answers.lines().next().expect("the server runs");
    answer.expect("an answer is text")
}
