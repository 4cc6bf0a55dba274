//! The load: transfers between accounts and gets of their balances, over one connection to a table server.
//!
//! The bank knows every balance, and compares each value that the server returns. Any failure ends the program, so a
//! refused request never counts as a cheap one. The bank writes frames itself, because a client library would choose
//! how many requests share a write.

use std::io::Write as _;
use std::net::{SocketAddr, TcpStream};
use std::time::{Duration, Instant};
use std::{mem, process};

use seriatim_core::WritePointer;
use seriatim_wire::tables::replies::{Found, Reply};
use seriatim_wire::tables::{Action, Begin, Call, Keys, Step, Target, Write, Writes};
use seriatim_wire::{BODY_BYTES_MAX, FrameBuffer, Hello, Op};

use crate::server::TIMEOUT;

/// The number of requests in a *round*. They are sent in one write, and answered before the next round.
pub const DEPTH: usize = 64;
pub const ACCOUNTS: usize = 100 * DEPTH;

const TABLE: &str = "t";
const FIRST_BALANCE: u64 = 1_000;
/// The server fails a request that has waited for 15 s, and a transaction after 30 s. A longer timeout would take the
/// transaction off the usual path. So a failure after this time is the fault of a busy machine.
const STALL: Duration = Duration::from_secs(15);
/// The program's exit code after such a failure, which asks for another run. It is `EX_TEMPFAIL` of `sysexits.h`.
const STALLED: i32 = 75;

/// All accounts, in an order that depends only on `seed`.
pub fn shuffled_accounts(seed: usize) -> Vec<usize> {
    let mut accounts = Vec::from_iter(0..ACCOUNTS);
    fastrand::Rng::with_seed(seed as u64).shuffle(&mut accounts);
    accounts
}

/// The accounts in a table server, and the balances that they must have.
pub struct Bank {
    connection: Connection,
    keys: Vec<String>,
    balances: Vec<u64>,
    /// The number of transfers so far. As with a client's `run`, each has a number of its own.
    runs: u64,
    last_transaction: WritePointer,
}

impl Bank {
    /// Connects, and creates the accounts.
    pub fn open(address: SocketAddr) -> Bank {
        let mut bank = Bank {
            connection: Connection::open(address),
            keys: (0..ACCOUNTS).map(|account| format!("key{account:07}")).collect(),
            balances: vec![FIRST_BALANCE; ACCOUNTS],
            runs: 0,
            last_transaction: WritePointer(0),
        };
        for accounts in Vec::from_iter(0..ACCOUNTS).chunks(10 * DEPTH) {
            let begun = bank.connection.round(&[without_writes(transaction(0, false), Action::Write)]);
            bank.commit(&begun, &[bank.puts_of(accounts)]);
        }
        bank
    }

    /// The highest write pointer that has committed.
    pub fn last_transaction(&self) -> WritePointer {
        self.last_transaction
    }

    /// Moves one unit from the first account to the second, from the third to the fourth, and so on. No account may
    /// occur twice, so that nothing conflicts.
    pub fn transfer_in_pairs(&mut self, accounts: &[usize], is_serializable: bool) {
        for round in accounts.chunks(2 * DEPTH) {
            let mut reads = Vec::new();
            for pair in round.chunks(2) {
                self.runs += 1;
                reads.push(without_writes(transaction(self.runs, is_serializable), get(&self.keys, pair)));
            }
            let begun = self.connection.round(&reads);
            let mut writes = Vec::new();
            for (pair, answer) in round.chunks(2).zip(&begun) {
                self.compare(pair, answer);
                self.balances[pair[0]] -= 1;
                self.balances[pair[1]] += 1;
                writes.push(self.puts_of(pair));
            }
            self.commit(&begun, &writes);
        }
    }

    /// Reads each of these accounts with a get of its own, outside a transaction.
    pub fn check_balances(&mut self, accounts: &[usize]) {
        let once = Target::New(Begin { is_once: true, site: 1, ..Begin::default() });
        for round in accounts.chunks(DEPTH) {
            let reads = Vec::from_iter(round.iter().map(|&account| without_writes(once, get(&self.keys, &[account]))));
            let answers = self.connection.round(&reads);
            for (&account, answer) in round.iter().zip(&answers) {
                self.compare(&[account], answer);
            }
        }
    }

    fn compare(&self, accounts: &[usize], answer: &Answer) {
        let balances = accounts.iter().map(|&account| Some(self.balances[account].to_be_bytes().to_vec()));
        assert_eq!(answer.found, Found::Values(balances.collect()), "the balances of {accounts:?}");
    }

    /// The encoded writes that store the present balances of these accounts.
    fn puts_of(&self, accounts: &[usize]) -> Vec<u8> {
        let mut writes = Vec::new();
        for &account in accounts {
            let balance = self.balances[account].to_be_bytes();
            Write::Put(TABLE, self.keys[account].as_bytes(), &balance).put(&mut writes);
        }
        writes
    }

    /// Commits open transactions in one round, each with its writes.
    fn commit(&mut self, begun: &[Answer], writes: &[Vec<u8>]) {
        let mut commits = Vec::new();
        for (answer, writes) in begun.iter().zip(writes) {
            let step = Step::new(Target::Open(answer.tx), Writes(writes), Action::Commit);
            commits.push(Call::Transaction(step));
            self.last_transaction = self.last_transaction.max(answer.tx);
        }
        for Answer { tx, found } in self.connection.round(&commits) {
            assert!(matches!(found, Found::Committed(csn) if csn.0 > 0), "the commit of {tx} has returned {found:?}");
        }
    }
}

fn transaction(run: u64, is_serializable: bool) -> Target<'static> {
    Target::New(Begin { run, is_serializable, site: 1, ..Begin::default() })
}

fn get<'a>(keys: &'a [String], accounts: &[usize]) -> Action<'a> {
    Action::Get(Keys { table: TABLE, keys: accounts.iter().map(|&account| keys[account].as_bytes()).collect() })
}

fn without_writes<'a>(target: Target<'a>, action: Action<'a>) -> Call<'a> {
    Call::Transaction(Step::new(target, Writes::default(), action))
}

/// The reply to a request that has succeeded.
struct Answer {
    tx: WritePointer,
    found: Found,
}

/// A reply as it came from the socket.
struct Received {
    id: u64,
    body: Vec<u8>,
}

struct Connection {
    stream: TcpStream,
    input: FrameBuffer,
    /// When the latest round began.
    round_began: Instant,
}

impl Connection {
    fn open(address: SocketAddr) -> Connection {
        let mut stream = TcpStream::connect(address).expect("the server listens");
        stream.set_nodelay(true).expect("the socket is open");
        stream.set_read_timeout(Some(TIMEOUT)).expect("the socket is open");
        let mut hello = Vec::new();
        Hello::new(1).encode(&mut hello, 1);
        stream.write_all(&hello).expect("the server reads");
        let mut connection =
            Connection { stream, input: FrameBuffer::new(BODY_BYTES_MAX), round_began: Instant::now() };
        connection.receive();
        connection
    }

    /// Sends the calls in one write, and returns their answers in the same order.
    fn round(&mut self, calls: &[Call<'_>]) -> Vec<Answer> {
        // A transaction spans two rounds.
        let previous_round_began = mem::replace(&mut self.round_began, Instant::now());
        let mut requests = Vec::new();
        for (id, call) in (1..).zip(calls) {
            let mut frame = call.op().request(&mut requests, id);
            call.put(frame.body());
            frame.finish();
        }
        self.stream.write_all(&requests).expect("the server reads");
        let mut replies = Vec::from_iter(calls.iter().map(|_| self.receive()));
        replies.sort_by_key(|reply| reply.id);
        let decode = |(call, reply): (&Call<'_>, &Received)| match Reply::decode(call, &reply.body) {
            Ok(Reply::Transaction(Ok((tx, found)))) => Answer { tx, found },
            Ok(Reply::Transaction(Err(failure))) if previous_round_began.elapsed() >= STALL => {
                eprintln!("the machine has stalled, and a request has failed: {failure}");
                process::exit(STALLED)
            }
            other => panic!("{call:?} has returned {other:?}"),
        };
        calls.iter().zip(&replies).map(decode).collect()
    }

    fn receive(&mut self) -> Received {
        loop {
            if let Some(frame) = self.input.next_frame().expect("the server sends frames") {
                assert_ne!(frame.op, Op::ERROR, "the server has refused: {}", String::from_utf8_lossy(frame.body));
                return Received { id: frame.id, body: frame.body.to_vec() };
            }
            let bytes = self.input.read_from(&mut self.stream).expect("the server answers");
            assert!(bytes > 0, "the server has closed the connection");
        }
    }
}
