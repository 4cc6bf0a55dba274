//! Sends commands to a Redis server and reads the replies.
//!
//! The `redis` crate encodes them. Its connection hides the socket, which is needed to see that an idle connection was closed.

use std::io::{self, BufReader, Read, Write};
use std::time::{Duration, Instant};

use redis::{Client, Cmd, ConnectionInfo, RedisConnectionInfo, RedisError, Value, cmd};
use socket2::{SockAddr, Socket};

use crate::store::connections::{Failure, Fault};
use crate::store::socket::{self, TIMEOUT};

pub(super) enum Transport {
    Plain(Socket),
    /// For programs that enable a TLS feature of the `redis` crate.
    Tls(Box<redis::Connection>),
}

impl Transport {
    /// Connects, authenticates and selects the database.
    pub fn plain(address: &SockAddr, login: &RedisConnectionInfo) -> Result<Transport, Failure> {
        let socket = socket::connect(address, TIMEOUT)?;
        socket.set_read_timeout(Some(TIMEOUT))?;
        socket.set_write_timeout(Some(TIMEOUT))?;
        let mut transport = Transport::Plain(socket);
        if let Some(password) = login.password() {
            let mut reply = transport.call(cmd("AUTH").arg(login.username()).arg(password))?;
            // Redis 5 has no user names.
            if matches!(&reply, Value::ServerError(error) if error.to_string().contains("wrong number of arguments")) {
                reply = transport.call(cmd("AUTH").arg(password))?;
            }
            if let Value::ServerError(error) = reply {
                // The text of the reply may quote the password.
                return Err(Failure::unavailable(format!("authentication failed ({})", error.code())));
            }
        }
        if login.db() != 0 {
            transport.call(cmd("SELECT").arg(login.db()))?.extract_error()?;
        }
        Ok(transport)
    }

    pub fn tls(info: &ConnectionInfo) -> Result<Transport, Failure> {
        let tcp = info.tcp_settings().clone().set_linger_time(Duration::ZERO);
        #[cfg(target_os = "linux")]
        let tcp = tcp.set_user_timeout(TIMEOUT);
        let connection = Client::open(info.clone().set_tcp_settings(tcp))?
            .get_connection_with_timeout(TIMEOUT)
            .map_err(without_reply)?;
        connection.set_read_timeout(Some(TIMEOUT))?;
        connection.set_write_timeout(Some(TIMEOUT))?;
        Ok(Transport::Tls(Box::new(connection)))
    }

    pub fn is_open(&mut self) -> bool {
        match self {
            Transport::Plain(socket) => socket::is_quiet(socket),
            Transport::Tls(_) => self.call(&cmd("PING")).is_ok(),
        }
    }

    /// Sends one command. Fails with the server's reason if it rejects the connection itself, which it then closes.
    pub fn call(&mut self, command: &Cmd) -> Result<Value, Failure> {
        match self.exchange([command])?.remove(0) {
            Value::ServerError(error)
                if error.code() == "DENIED"
                    || error.details().is_some_and(|why| why.starts_with("max number of clients")) =>
            {
                Err(Failure::unavailable(RedisError::from(error)))
            }
            reply => Ok(reply),
        }
    }

    /// One round trip. Returns one reply for each command, error replies included.
    pub fn exchange<'c>(&mut self, commands: impl IntoIterator<Item = &'c Cmd>) -> Result<Vec<Value>, Failure> {
        let (mut bytes, mut count) = (Vec::new(), 0);
        for command in commands {
            command.write_packed_command(&mut bytes);
            count += 1;
        }
        match self {
            Transport::Plain(socket) => {
                let mut stream = Timed { socket, send_by: Instant::now() + SEND_MAX };
                stream.write_all(&bytes)?;
                let mut stream = BufReader::new(stream);
                (0..count).map(|_| super::reply::read(&mut stream, &mut bytes)).collect()
            }
            Transport::Tls(connection) => {
                connection.send_packed_command(&bytes)?;
                (0..count).map(|_| Ok(connection.recv_response()?)).collect()
            }
        }
    }
}

/// Time limit for sending a large request to a server that keeps reading.
const SEND_MAX: Duration = Duration::from_secs(20);

/// A socket on which sending has a deadline, and signals neither fail a read nor prolong it without end.
struct Timed<'s> {
    socket: &'s Socket,
    send_by: Instant,
}

impl Write for Timed<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let left = self.send_by.saturating_duration_since(Instant::now());
        if left < Duration::from_millis(1) {
            return Err(io::ErrorKind::TimedOut.into());
        }
        if left >= TIMEOUT {
            return self.socket.send_with_flags(bytes, libc::MSG_NOSIGNAL);
        }
        self.socket.set_write_timeout(Some(left))?;
        let sent = self.socket.send_with_flags(bytes, libc::MSG_NOSIGNAL);
        self.socket.set_write_timeout(Some(TIMEOUT)).and(sent)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Read for Timed<'_> {
    fn read(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
        let started = Instant::now();
        while started.elapsed() < TIMEOUT {
            match self.socket.read(bytes) {
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                read => return read,
            }
        }
        Err(io::ErrorKind::TimedOut.into())
    }
}

impl From<RedisError> for Failure {
    fn from(error: RedisError) -> Failure {
        if error.is_timeout() { Failure::timed_out() } else { Failure::new(Fault::Lost, error) }
    }
}

/// Drops the server's reply from a failed login, because it may quote the password.
fn without_reply(error: RedisError) -> Failure {
    match error.is_io_error() {
        true => error.into(),
        false => Failure::new(Fault::Lost, format!("login failed ({})", error.code().unwrap_or(error.category()))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failed_tls_login_does_not_quote_the_reply() {
        let reply = redis::parse_redis_value(b"-ERR unknown command 'AUTH', with args beginning with: 'hunter2'\r\n");
        let failure = without_reply(reply.unwrap().extract_error().unwrap_err());
        assert_eq!(failure.source.to_string(), "login failed (ERR)");
    }
}
