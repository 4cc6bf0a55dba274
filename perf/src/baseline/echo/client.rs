//! The echo's load generator, in a closed or an open loop.

use std::collections::VecDeque;
use std::hint::black_box;
use std::io;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use mio::net::TcpStream;
use mio::{Events, Poll, Token};
use seriatim_load::arrivals::Arrivals;
use seriatim_load::keys::Keys;
use seriatim_load::load::Load;
use seriatim_load::server_driver::POLL_INTERVAL;
use seriatim_load::tally::{histogram, record};
use seriatim_load::timer::Timer;

use super::{EchoLoad, Echoed, End, FRAME_BYTES_MIN, UNSYNCED, put_frame};

const TIMER: Token = Token(usize::MAX);

/// A frame in flight.
struct Asked {
    operations: u32,
    step: usize,
    sent_at: Instant,
}

/// Runs `load` against an echo server. If that server has a log, only the last step of an operation waits for a sync.
///
/// # Errors
/// If a connection cannot be made, or breaks.
pub fn echo(address: SocketAddr, load: &EchoLoad) -> io::Result<Echoed> {
    let mut run = Run::connect(address, load)?;
    let started = Instant::now();
    for index in 0..run.ends.len() {
        run.ask(index, 0, load.depth.max(1), started);
        run.send(index)?;
    }
    while run.echoed.elapsed < load.time || run.echoed.operations == 0 {
        run.turn(Some(Duration::from_millis(100)))?;
        run.echoed.elapsed = started.elapsed();
    }
    Ok(run.echoed)
}

/// Runs `load` with the arrivals and the warm-up of `open`, as the sequencer's load generator would. Records only the
/// latency of each operation's first step, and waits for the last answers. Every step waits for a sync.
pub(crate) fn echo_open(address: SocketAddr, load: &EchoLoad, open: &Load) -> io::Result<Echoed> {
    let (mut run, timer) = (Run::connect(address, load)?, Timer::new()?);
    timer.register(run.poll.registry(), TIMER)?;
    let started = Instant::now();
    let mut arrivals = Arrivals::of(open, started).ok_or(io::ErrorKind::InvalidInput)?;
    run.measured_from = Some(started + open.warmup);
    let (mut now, mut due) = (started, vec![0; run.ends.len()]);
    while now < started + open.warmup + load.time {
        timer.set(now, arrivals.next_at().max(now + POLL_INTERVAL))?;
        run.turn(None)?;
        now = Instant::now();
        while let Some(arrival) = arrivals.take(now) {
            due[arrival.connection] += arrival.count;
        }
        for (index, count) in due.iter_mut().enumerate().filter(|(_, count)| **count > 0) {
            run.ask(index, 0, std::mem::take(count), now);
            run.send(index)?;
        }
    }
    while run.ends.iter().any(|(_, asked)| !asked.is_empty()) {
        run.turn(None)?;
    }
    run.echoed.elapsed = started.elapsed();
    Ok(run.echoed)
}

/// A blocking connection to an echo server that has a log.
#[cfg(feature = "peers")]
pub(crate) struct EchoCaller(std::net::TcpStream);

#[cfg(feature = "peers")]
impl EchoCaller {
    pub fn connect(address: SocketAddr) -> io::Result<EchoCaller> {
        let stream = std::net::TcpStream::connect(address)?;
        stream.set_nodelay(true)?;
        Ok(EchoCaller(stream))
    }

    /// Makes one round trip, which waits for a sync like a commit, or does not like a begin.
    pub fn call(&mut self, syncs: bool) -> io::Result<()> {
        let mut request = Vec::new();
        put_frame(&mut request, FRAME_BYTES_MIN, if syncs { FRAME_BYTES_MIN } else { FRAME_BYTES_MIN | UNSYNCED });
        io::Write::write_all(&mut self.0, &request)?;
        io::Read::read_exact(&mut self.0, &mut [0; FRAME_BYTES_MIN as usize])
    }
}

struct Run<'l> {
    load: &'l EchoLoad,
    poll: Poll,
    events: Events,
    ends: Vec<(End, VecDeque<Asked>)>,
    keys: Keys,
    echoed: Echoed,
    /// The end of the warm-up in an open loop; `None` in a closed one.
    measured_from: Option<Instant>,
}

impl Run<'_> {
    fn connect(address: SocketAddr, load: &EchoLoad) -> io::Result<Run<'_>> {
        let (poll, mut ends) = (Poll::new()?, Vec::new());
        for index in 0..load.connections.max(1) {
            let stream = std::net::TcpStream::connect(address)?;
            stream.set_nonblocking(true)?;
            ends.push((End::new(TcpStream::from_std(stream), &poll, index)?, VecDeque::new()));
        }
        let latency_ns = histogram();
        let echoed = Echoed { operations: 0, frames: 0, sent: 0, received: 0, elapsed: Duration::ZERO, latency_ns };
        let keys = Keys::new(0, load.draw.0, load.draw.1);
        Ok(Run { load, poll, events: Events::with_capacity(1024), ends, keys, echoed, measured_from: None })
    }

    fn turn(&mut self, timeout: Option<Duration>) -> io::Result<()> {
        let mut events = std::mem::replace(&mut self.events, Events::with_capacity(0));
        match self.poll.poll(&mut events, timeout) {
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            polled => polled?,
        }
        events.iter().filter(|event| event.token() != TIMER).try_for_each(|event| self.receive(event.token().0))?;
        self.events = events;
        Ok(())
    }

    /// Takes a connection's answers, and sends the steps that follow them.
    fn receive(&mut self, index: usize) -> io::Result<()> {
        let (load, echoed, (end, asked)) = (self.load, &mut self.echoed, &mut self.ends[index]);
        echoed.received += end.read()?;
        let now = Instant::now();
        // Operations that are due, by step.
        let mut due = vec![0u32; load.steps.len()];
        let mut answers = 0;
        end.frames(|_, _| answers += 1);
        for Asked { operations, step, sent_at } in asked.drain(..answers) {
            echoed.frames += 1;
            let next = (step + 1) % load.steps.len();
            if self.measured_from.is_none_or(|from| step == 0 && sent_at >= from) {
                record(&mut echoed.latency_ns, now - sent_at, u64::from(operations));
            }
            echoed.operations += if next == 0 { u64::from(operations) } else { 0 };
            due[next] += if next > 0 || self.measured_from.is_none() { operations } else { 0 };
        }
        for (step, operations) in due.into_iter().enumerate() {
            if load.draw.1 > 0 && step + 1 == load.steps.len() {
                for _ in 0..operations {
                    black_box(self.keys.next_set());
                }
            }
            self.ask(index, step, operations, now);
        }
        self.send(index)
    }

    fn ask(&mut self, index: usize, step: usize, operations: u32, sent_at: Instant) {
        if operations == 0 {
            return;
        }
        let is_closed_loop = self.measured_from.is_none();
        let flags = if is_closed_loop && step + 1 < self.load.steps.len() { UNSYNCED } else { 0 };
        let ((sent, received), (end, asked)) = (self.load.steps[step], &mut self.ends[index]);
        let bytes = |each: f64| ((each * f64::from(operations)).round() as u32).max(FRAME_BYTES_MIN);
        put_frame(&mut end.output, bytes(sent), bytes(received) | flags);
        asked.push_back(Asked { operations, step, sent_at });
    }

    fn send(&mut self, index: usize) -> io::Result<()> {
        self.echoed.sent += self.ends[index].0.write()?;
        Ok(())
    }
}
