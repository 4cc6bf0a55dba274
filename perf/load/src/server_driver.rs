//! The load driver for a server: one thread polls all connections.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::time::{Duration, Instant};

use mio::{Events, Poll, Token};
use seriatim_client::Address;

use crate::arrivals::Arrivals;
use crate::blocking_connection::BlockingConnection;
use crate::connection::Connection;
use crate::cpu;
use crate::driven::{Driven, Shared};
use crate::error::{Error, Failed};
use crate::error_kind::UNANSWERED;
use crate::feed;
use crate::load::{Commits, Load};
use crate::preload::Preload;
use crate::report::{Measured, Report, ServerInfo, Setting, Transport};
use crate::schedule::Schedule;
use crate::server_process;
use crate::table_connection::TableConnection;
use crate::tally::Tally;
use crate::target::Target;
use crate::timer::Timer;
use crate::watch::{MOMENT_EVERY, Moment, Phase};

/// How long the last transactions may take to end.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a closed loop without a result may outlast its measured time.
const EXTENSION_MAX: Duration = Duration::from_secs(10);
/// Events taken from the poll at once.
const EVENTS: usize = 1024;
/// Minimum timer interval of an open loop. Arrivals within it are sent together, delayed by at most this much.
pub const POLL_INTERVAL: Duration = Duration::from_micros(50);
/// The event of the timer.
const TIMER: Token = Token(usize::MAX);

/// Runs and measures a load on a server. Calls `watch` about once a second.
///
/// Runs on the calling thread alone.
///
/// # Errors
/// If the load is invalid, a connection fails or the server stalls. The error includes any partial report.
pub fn drive_server(load: &Load, target: impl Into<Target>, watch: &mut dyn FnMut(&Moment)) -> Result<Report, Failed> {
    drive_server_with(load, target, Commits::default(), watch)
}

/// As [`drive_server`], but a closed loop sends each commit together with a chained begin of the next transaction. That
/// begin is answered with the commit, so its own latency counts as zero.
///
/// # Errors
/// As [`drive_server`], or if the server has no chained begins.
pub fn drive_server_chained(
    load: &Load,
    target: impl Into<Target>,
    watch: &mut dyn FnMut(&Moment),
) -> Result<Report, Failed> {
    drive_server_with(load, target, Commits::new(true, 0), watch)
}

/// As [`drive_server`], with other commits. If they carry writes, a second thread releases the feed.
///
/// # Errors
/// As [`drive_server`], or if the server does not support such commits.
pub fn drive_server_with(
    load: &Load,
    target: impl Into<Target>,
    commits: Commits,
    watch: &mut dyn FnMut(&Moment),
) -> Result<Report, Failed> {
    let target = target.into();
    load.check().and(commits.check(load))?;
    if commits.feed_bytes == 0 {
        return drive_target(load, &target, commits, watch);
    }
    let (report, released) = feed::with_releases(&target, || drive_target(load, &target, commits, watch))?;
    match (report?, released) {
        (report, Ok(())) => Ok(report),
        (report, Err(error)) => Err(Failed { error, partial: Some(Box::new(Report { complete: false, ..report })) }),
    }
}

/// Not generic, so that the loop is compiled with this crate's optimisation level instead of the caller's.
fn drive_target(
    load: &Load,
    target: &Target,
    commits: Commits,
    watch: &mut dyn FnMut(&Moment),
) -> Result<Report, Failed> {
    let mut first = BlockingConnection::connect(target)?;
    let state = first.state()?;
    let pid = server_process::of(&first.socket);
    let mut preload = Preload::make(load, target)?;
    let mut connections = vec![Connection::new(first, load, 0, commits)?];
    for index in 1..load.connections {
        connections.push(Connection::new(BlockingConnection::connect(target)?, load, index, commits)?);
    }
    let server = ServerInfo { version: state.version, storage: state.storage, durable: state.durable };
    let run = Run::new(load, connections, pid)?;
    run.finish(load, target, server, watch, || preload.clear())
}

/// Runs a load on a table server. Each transaction reads [`Load::writes`] rows, and then writes them.
///
/// # Errors
/// As [`drive_server`].
pub fn drive_table_server(load: &Load, target: &Target) -> Result<Report, Failed> {
    load.check()?;
    let connect = |index| Ok(TableConnection::new(BlockingConnection::connect(target)?, load, index));
    let connections = (0..load.connections).map(connect).collect::<Result<Vec<_>, Error>>()?;
    let pid = server_process::of(connections[0].socket());
    let server = ServerInfo { durable: true, ..ServerInfo::default() };
    Run::new(load, connections, pid)?.finish(load, target, server, &mut |_| {}, || Ok(()))
}

/// A run under way.
struct Run<C> {
    poll: Poll,
    events: Events,
    timer: Timer,
    connections: Vec<C>,
    schedule: Schedule,
    /// `None` in a closed loop.
    arrivals: Option<Arrivals>,
    /// Times at which connections have requests to send even without input. Stale entries are harmless.
    wakes: BinaryHeap<Reverse<(Instant, usize)>>,
    tally: Tally,
    started: Instant,
    planned: Duration,
    drain_timeout: Duration,
    server_pid: Option<u32>,
    /// The start of the measurement, and the CPU times at that point.
    mark: Option<(Instant, Measured)>,
    measured: Measured,
}

impl<C: Driven> Run<C> {
    fn new(load: &Load, connections: Vec<C>, server_pid: Option<u32>) -> Result<Run<C>, Error> {
        let io = |source| Error::Io { what: "poll the connections", source };
        let poll = Poll::new().map_err(io)?;
        for (index, connection) in connections.iter().enumerate() {
            connection.socket().register(poll.registry(), Token(index)).map_err(io)?;
        }
        let timer = Timer::new().map_err(io)?;
        timer.register(poll.registry(), TIMER).map_err(io)?;
        let started = Instant::now();
        Ok(Run {
            poll,
            events: Events::with_capacity(EVENTS),
            timer,
            connections,
            schedule: Schedule::new(load, started, load.count.unwrap_or(u64::MAX)),
            arrivals: Arrivals::of(load, started),
            wakes: BinaryHeap::new(),
            tally: Tally::new(),
            started,
            planned: load.warmup + load.measured,
            drain_timeout: DRAIN_TIMEOUT + load.think,
            server_pid,
            mark: None,
            measured: Measured::default(),
        })
    }

    /// Runs to the end, calls `clean_up` unless the run has failed, and makes the report.
    fn finish(
        mut self,
        load: &Load,
        target: &Target,
        server: ServerInfo,
        watch: &mut dyn FnMut(&Moment),
        clean_up: impl FnOnce() -> Result<(), Error>,
    ) -> Result<Report, Failed> {
        let ended = self.until_drained(watch);
        self.stop_measuring(Instant::now());
        self.tally.cut_second(Instant::now());
        self.tally.errors(UNANSWERED, self.tally.in_flight());
        let ended = ended.and_then(|()| clean_up());
        let transport = match target.address {
            Address::Tcp(_) => Transport::Tcp,
            Address::Unix(_) => Transport::Unix,
        };
        let setting = Setting { transport, threads: 1, complete: ended.is_ok() };
        let report = Report::new(load, &self.tally, self.measured, server, setting);
        match ended {
            Ok(()) => Ok(report),
            Err(error) => Err(Failed { error, partial: Some(Box::new(report)) }),
        }
    }

    /// Runs until the schedule has ended and every request has its reply.
    fn until_drained(&mut self, watch: &mut dyn FnMut(&Moment)) -> Result<(), Error> {
        let mut now = self.started;
        let mut show_at = self.started + MOMENT_EVERY;
        let mut drain_until = None;
        loop {
            let is_extended = self.is_extended(now);
            while !is_extended && self.schedule.advance(now, self.tally.in_flight()) {
                match self.schedule.phase() {
                    Phase::Measured => self.start_measuring(now),
                    _ => self.stop_beginning(now)?,
                }
            }
            if self.schedule.phase() == Phase::Draining {
                if self.connections.iter().all(C::is_idle) {
                    return Ok(());
                }
                if now >= *drain_until.get_or_insert(now + self.drain_timeout) {
                    return Err(Error::Stalled { in_flight: self.tally.in_flight(), after: self.drain_timeout });
                }
            }
            if now >= show_at {
                self.tally.cut_second(now);
                watch(&self.moment(now));
                show_at = now + MOMENT_EVERY;
            }
            let phase_ends = self.schedule.phase_ends().filter(|_| !is_extended);
            let bounds = [phase_ends, drain_until, self.wakes.peek().map(|Reverse((at, _))| *at)];
            let wake = bounds.into_iter().flatten().fold(show_at, Instant::min);
            self.turn(now, wake)?;
            now = Instant::now();
            self.send_due(now)?;
        }
    }

    /// A pause of the host or the disk can cover all the measured time. A closed loop then goes on until it has a result.
    fn is_extended(&self, now: Instant) -> bool {
        self.schedule.phase() == Phase::Measured
            && self.schedule.phase_ends().is_some_and(|end| (end..end + EXTENSION_MAX).contains(&now))
            && self.arrivals.is_none()
            && self.tally.in_flight() > 0
            && !self.tally.has_result()
    }

    /// Polls until `wake` at the latest, then gives each ready connection one turn.
    fn turn(&mut self, now: Instant, wake: Instant) -> Result<(), Error> {
        let io = |source| Error::Io { what: "poll the connections", source };
        let is_open = self.schedule.phase() != Phase::Draining;
        let timeout = match &self.arrivals {
            // The poll's millisecond resolution is enough for backoffs, but not for arrivals.
            Some(arrivals) if is_open => {
                self.timer.set(now, wake.min(arrivals.next_at().max(now + POLL_INTERVAL))).map_err(io)?;
                None
            }
            _ => Some(wake.saturating_duration_since(now)),
        };
        match self.poll.poll(&mut self.events, timeout) {
            Ok(()) => {}
            Err(error) if error.kind() == std::io::ErrorKind::Interrupted => return Ok(()),
            Err(source) => return Err(io(source)),
        }
        let mut shared = Shared { schedule: &mut self.schedule, tally: &mut self.tally };
        for event in self.events.iter().filter(|event| event.token() != TIMER) {
            let index = event.token().0;
            let connection = &mut self.connections[index];
            let before = connection.wakes_at();
            connection.turn(&mut shared)?;
            let after = connection.wakes_at();
            self.wakes.extend(after.filter(|_| after != before).map(|at| Reverse((at, index))));
        }
        Ok(())
    }

    /// Sends the requests of connections that have new arrivals or whose pause has ended.
    fn send_due(&mut self, now: Instant) -> Result<(), Error> {
        let is_open = self.schedule.phase() != Phase::Draining;
        let mut senders = Vec::new();
        if let Some(arrivals) = self.arrivals.as_mut().filter(|_| is_open) {
            while let Some(due) = arrivals.take(now) {
                let count = self.schedule.take(due.count);
                if count == 0 {
                    break;
                }
                self.tally.found_due(count, due.at, now);
                self.connections[due.connection].found_due(due.at, count);
                senders.push(due.connection);
            }
        }
        while let Some(Reverse((at, index))) = self.wakes.peek().copied()
            && at <= now
        {
            self.wakes.pop();
            senders.push(index);
        }
        senders.sort_unstable();
        senders.dedup();
        self.send(now, senders)
    }

    fn send(&mut self, now: Instant, senders: impl IntoIterator<Item = usize>) -> Result<(), Error> {
        let mut shared = Shared { schedule: &mut self.schedule, tally: &mut self.tally };
        for index in senders {
            let connection = &mut self.connections[index];
            let before = connection.wakes_at();
            connection.send(now, &mut shared)?;
            let after = connection.wakes_at();
            self.wakes.extend(after.filter(|_| after != before).map(|at| Reverse((at, index))));
        }
        Ok(())
    }

    fn start_measuring(&mut self, now: Instant) {
        self.tally.start_measuring(now);
        self.mark = Some((now, self.processors()));
    }

    fn stop_beginning(&mut self, now: Instant) -> Result<(), Error> {
        self.stop_measuring(now);
        for connection in &mut self.connections {
            connection.stop_beginning(now, &mut self.tally);
        }
        self.send(now, 0..self.connections.len())
    }

    fn stop_measuring(&mut self, now: Instant) {
        let Some((since, before)) = self.mark.take() else { return };
        self.tally.stop_measuring(now);
        let after = self.processors();
        let used = |after: Option<Duration>, before| Some(after?.saturating_sub(before?));
        self.measured = Measured {
            time: now - since,
            client_cpu: used(after.client_cpu, before.client_cpu),
            server_cpu: used(after.server_cpu, before.server_cpu),
        };
    }

    fn processors(&self) -> Measured {
        Measured {
            time: Duration::ZERO,
            client_cpu: cpu::of_this_thread(),
            server_cpu: self.server_pid.and_then(cpu::of_process),
        }
    }

    fn moment(&self, now: Instant) -> Moment {
        Moment {
            elapsed: now - self.started,
            planned: self.planned,
            phase: self.schedule.phase(),
            commits: self.tally.whole.commits + self.tally.whole.begins,
            conflicts: self.tally.whole.conflicts,
            errors: self.tally.whole.errors_len(),
            p99_us: self.tally.seconds.last().and_then(|second| second.p99_us),
        }
    }
}
